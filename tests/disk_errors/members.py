"""Runs members on real files and LevelDB, with a simulated network and clock, so that every run is the same."""

import errno
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import trio
from trio.testing import MockClock

from tests.disk_errors.faults import Fault
from trioetcd.client import Client, EtcdError
from trioetcd.config import MemberConfig, StartRefused
from trioetcd.log import null_logger
from trioetcd.node.errors import STORAGE_FAILURES
from trioetcd.startup.restore.restore_progress import no_progress
from trioetcd.startup.steps import exchange_files
from trioetcd.storage.disk.filesystem import UnsyncedFileSystem
from trioetcd.storage.engine.folder import LevelEngineFolder
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember
from trioetcd.testing.simulation import seeded_scheduler
from trioetcd.util.error_groups import leaves

KEYS = {b"key%02d" % number: b"new" for number in range(12)}
SETTINGS = {"snapshot_count": 5, "snapshot_catchup_entries": 2, "wal_segment_bytes": 64 << 10}


class State(NamedTuple):
    keys: dict[bytes, bytes]
    member_count: int = 1


def simulate[T](scenario: Callable[[], Awaitable[T]]) -> T:
    """The runs of an enumeration need the same order of tasks, or a position would not always mean the same query."""
    with seeded_scheduler(0):
        return trio.run(scenario, clock=MockClock(autojump_threshold=0))


def use_real_files(member: MemoryMember) -> None:
    member.filesystem = filesystem = UnsyncedFileSystem()
    member.engines = LevelEngineFolder(directory=member.config.layout.member, filesystem=filesystem, log=null_logger())
    member.may_fail = True


def message_of(error: BaseException) -> str:
    """Return what `serve` would print. Any error that it would show as a traceback is raised."""
    if not all(isinstance(one, (StartRefused, *STORAGE_FAILURES)) for one in leaves(error)):
        raise error
    return "; ".join(map(str, leaves(error)))


async def write_keys(client: Client) -> None:
    for key, value in KEYS.items():
        await client.put(key, value)


async def read_state(client: Client) -> State:
    keys = {one.key: one.value for one in (await client.get("", prefix=True)).kvs}
    return State(keys, len((await client.member_list()).members))


def convert(root: Path, wal_dir: Path | None = None) -> str | None:
    """Run only the conversion that precedes a start, and return the message with which it fails, if any."""
    try:
        exchange_files(MemberConfig(data_dir=root / "data", wal_dir=wal_dir), null_logger(), progress=no_progress)
    except StartRefused as error:
        return str(error)
    return None


def serve(root: Path, work: Callable[[Client], Awaitable[Any]] = read_state, **settings: Any) -> Any:
    """Run the sole voter in `root/data`. Return the result of `work`, or the message with which the member exits."""

    async def run() -> Any:
        async with MemoryCluster(1, start=False, data_dir=root / "data", **SETTINGS | settings) as cluster:
            (member,) = cluster.members
            use_real_files(member)
            exchange_files(member.config, null_logger(), progress=no_progress)
            await member.start()
            result = None
            with suppress(EtcdError, AssertionError):  # the member has failed, and has no client any more
                result = await work(member.client)
            if member.is_running:
                await member.stop()
            await member.wait_ended()
        return result if member.failure is None else message_of(member.failure)

    try:
        return simulate(run)
    except Exception as error:  # noqa: BLE001 # raised again unless it is expected
        return message_of(error)


def is_explained(outcome: object, fault: Fault) -> bool:
    """Return whether a member's exit message names the fault. ESTALE is also how NFS reports a deleted directory."""
    is_lost = fault.text == os.strerror(errno.ESTALE) and "was deleted, moved or unmounted" in str(outcome)
    return isinstance(outcome, str) and (fault.text in outcome or is_lost)
