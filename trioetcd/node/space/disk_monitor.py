"""Measures the free space on a member's disks, and warns when it is less than the member needs to keep working."""

from __future__ import annotations

from pathlib import Path
from typing import Final, NamedTuple

import trio

from trioetcd.config import MemberConfig
from trioetcd.log import Throttle
from trioetcd.node.environment import Environment

INTERVAL_SECONDS: Final = 2.0
WARNING_INTERVAL_SECONDS: Final = 300.0

DATABASE_RESERVE_BYTES: Final = 96 << 20
"""LevelDB starts a new log of 16 MiB while it merges four tables of that size into a level of 10 MiB."""


class Space(NamedTuple):
    """The free space on a directory's disk, and how much the member's next writes can take."""

    path: Path
    free_bytes: int
    required_bytes: int

    @property
    def spare_bytes(self) -> int:
        return self.free_bytes - self.required_bytes


class DiskMonitor:
    """`last` holds the latest measurements of the `data` and `wal` directories, unless their size is unknown.

    Every measurement may raise `OSError`.
    """

    def __init__(self, *, config: MemberConfig, environment: Environment) -> None:
        self._data = config.data_dir / "member"
        self._wal = config.wal_directory
        self._environment = environment
        self._log = environment.log
        self._throttle = Throttle(interval_seconds=WARNING_INTERVAL_SECONDS, clock=trio.current_time)
        self._warned: set[str] = set()
        self.last: dict[str, Space] = {}

    @property
    def last_spare_bytes(self) -> int | None:
        """The result of `spare_bytes` as of the latest measurement."""
        return self.last["data"].spare_bytes if "data" in self.last else None

    async def spare_bytes(self) -> int | None:
        """Return the space that optional data may take on the database's disk. It is negative if the disk is low."""
        await self._measure()
        return self.last_spare_bytes

    async def free_bytes(self) -> int | None:
        """Return all free space on the database's disk."""
        await self._measure()
        return self.last["data"].free_bytes if "data" in self.last else None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Measure periodically until cancelled."""
        task_status.started()
        while True:
            await self._measure()
            for name, space in self.last.items():
                if name == "data" or space[1:] != self.last.get("data", ())[1:]:  # one warning for a shared disk
                    self._report(name, space)
            await trio.sleep(INTERVAL_SECONDS)

    async def _measure(self) -> None:
        self.last = await self._environment.probe(self._read)

    def _read(self) -> dict[str, Space]:
        environment, segment_bytes = self._environment, self._environment.wal_segment_bytes
        data, wal = environment.identify(self._data), environment.identify(self._wal)
        data_bytes = environment.free_bytes(self._data)
        if data is None or wal is None or data.device == wal.device:
            data_required = wal_required = DATABASE_RESERVE_BYTES + segment_bytes
            wal_bytes = data_bytes
        else:
            data_required, wal_required = DATABASE_RESERVE_BYTES, segment_bytes
            wal_bytes = environment.free_bytes(self._wal)
        found = (("data", self._data, data_bytes, data_required), ("wal", self._wal, wal_bytes, wal_required))
        return {name: Space(path, free, required) for name, path, free, required in found if free is not None}

    def _report(self, name: str, space: Space) -> None:
        log = self._log.bind(path=str(space.path), free_bytes=space.free_bytes, required_bytes=space.required_bytes)
        if space.spare_bytes >= 0:
            if name in self._warned:
                self._warned.remove(name)
                log.info("the disk has enough free space again")
        elif self._throttle.admit(name) is not None:
            self._warned.add(name)
            log.warning("the disk is almost full; free some space, or the member will exit when a write fails")
