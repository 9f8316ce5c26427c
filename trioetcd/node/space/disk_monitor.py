"""Measures the free space and inodes on a member's disks, and warns when the member needs more to keep working."""

from __future__ import annotations

from pathlib import Path
from typing import Final, NamedTuple

import trio

from trioetcd.config import MemberConfig
from trioetcd.log import Logger, Throttle
from trioetcd.node.environment import Environment
from trioetcd.storage.filesystem import INODES_MIN

INTERVAL_SECONDS: Final = 2.0
WARNING_INTERVAL_SECONDS: Final = 300.0

DATABASE_RESERVE_BYTES: Final = 96 << 20
"""LevelDB starts a new log of 16 MiB while it merges four tables of that size into a level of 10 MiB."""
INODES_RESERVE: Final = 2 * INODES_MIN
"""The warning comes before rewrites are postponed."""
_OR_EXIT: Final = "or the member will exit when a write fails"


class Space(NamedTuple):
    """The free space on a directory's disk, and how much the member's next writes can take."""

    path: Path
    free_bytes: int
    required_bytes: int
    free_inodes: int | None

    @property
    def spare_bytes(self) -> int:
        return self.free_bytes - self.required_bytes


class DiskMonitor:
    """`last` holds the latest measurements of the `data` and `wal` directories, unless their size is unknown.

    Every measurement may raise `OSError`.
    """

    def __init__(self, *, config: MemberConfig, environment: Environment) -> None:
        self._data = config.layout.member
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

    def last_free_inodes(self) -> int | None:
        """Return the free inodes on the database's disk as of the latest measurement."""
        return self.last["data"].free_inodes if "data" in self.last else None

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
        data_bytes, data_inodes = environment.free_bytes(self._data), environment.free_inodes(self._data)
        if data is None or wal is None or data.device == wal.device:
            data_required = wal_required = DATABASE_RESERVE_BYTES + segment_bytes
            wal_bytes, wal_inodes = data_bytes, data_inodes
        else:
            data_required, wal_required = DATABASE_RESERVE_BYTES, segment_bytes
            wal_bytes, wal_inodes = environment.free_bytes(self._wal), environment.free_inodes(self._wal)
        found = (
            ("data", self._data, data_bytes, data_required, data_inodes),
            ("wal", self._wal, wal_bytes, wal_required, wal_inodes),
        )
        return {
            name: Space(path, free, required, inodes)
            for name, path, free, required, inodes in found
            if free is not None
        }

    def _report(self, name: str, space: Space) -> None:
        log = self._log.bind(path=str(space.path))
        sizes = log.bind(free_bytes=space.free_bytes, required_bytes=space.required_bytes)
        if space.spare_bytes < 0:
            self._warn(sizes, name, f"the disk is almost full; free some space, {_OR_EXIT}")
        elif self._has_recovered(name):
            sizes.info("the disk has enough free space again")
        name, inodes = f"{name} inodes", log.bind(free_inodes=space.free_inodes, required_inodes=INODES_RESERVE)
        if space.free_inodes is not None and space.free_inodes < INODES_RESERVE:
            self._warn(inodes, name, f"the disk has almost no free inodes; delete some files, {_OR_EXIT}")
        elif self._has_recovered(name):
            inodes.info("the disk has enough free inodes again")

    def _warn(self, log: Logger, name: str, text: str) -> None:
        if self._throttle.admit(name) is not None:
            self._warned.add(name)
            log.warning(text)

    def _has_recovered(self, name: str) -> bool:
        was_warned = name in self._warned
        self._warned.discard(name)
        return was_warned
