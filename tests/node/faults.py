"""Machine, disk and network faults for in-memory clusters."""

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from itertools import count
from random import Random

import trio

from trioetcd.client import EtcdError
from trioetcd.config import StartRefused
from trioetcd.log import null_logger
from trioetcd.startup.files.inspection import StoppedMember
from trioetcd.storage.wal import DiskFailure
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.disk import CrashMode
from trioetcd.testing.member import MemoryMember


class Faults:
    """Each method injects a fault, keeps it for `seconds` (by default a random time), and undoes it.

    Faults may overlap. A fault that would stop a member is skipped while another fault is responsible for restarting
    it.
    """

    def __init__(self, cluster: MemoryCluster, random: Random) -> None:
        self._cluster = cluster
        self._random = random
        self._cuts: Counter[tuple[str, str]] = Counter()
        self._ending: set[MemoryMember] = set()
        self.leaving: set[MemoryMember] = set()  # members that are being removed, and so may refuse to restart

    async def kill(self, member: MemoryMember, seconds: float | None = None) -> None:
        """Cut the power."""
        await self._end_and_restart(member, lambda: member.kill(self._crash_mode()), seconds)

    async def kill_all(self, _: MemoryMember, seconds: float | None = 0) -> None:
        async with trio.open_nursery() as nursery:
            for member in self._cluster.members:
                nursery.start_soon(self.kill, member, seconds)

    async def kill_during_io(self, member: MemoryMember, seconds: float | None = None) -> None:
        """Cut the power between two disk operations, and probably again during the recovery."""

        async def end() -> None:
            power_off_at(member, self._random.randint(1, 16), self._crash_mode())
            await _wait_for_exit(member)
            if member.is_down:
                power_off_at(member, self._random.randint(1, 10), self._crash_mode())
                await self._start(member)
            member.before_operation = None

        await self._end_and_restart(member, end, seconds)

    async def kill_during_swap(self, member: MemoryMember, seconds: float | None = None) -> None:
        """Cut the power while a received snapshot replaces the database."""
        skipped = iter(range(self._random.randint(0, 1)))

        def check(operation: str) -> None:
            if (
                operation.startswith("rename")
                and ".part" not in operation
                and "/db" in operation
                and next(skipped, None) is None
            ):
                member.power_off(self._crash_mode())

        async def end() -> None:
            member.before_operation = check
            await _wait_for_exit(member)
            member.before_operation = None

        await self._end_and_restart(member, end, seconds)

    async def abort(self, member: MemoryMember, seconds: float | None = None) -> None:
        """Kill only the process. Unsynced data stays in the page cache, where a later power loss can destroy it."""
        await self._end_and_restart(member, member.cancel, seconds)

    async def stop(self, member: MemoryMember, seconds: float | None = None) -> None:
        async def end() -> None:
            with trio.CancelScope(shield=True):  # otherwise the member could exit after `mend`
                await member.stop()

        await self._end_and_restart(member, end, seconds)

    async def fail_sync(self, member: MemoryMember, seconds: float | None = None) -> None:
        """Fail an fsync. The data remains readable until the next power loss."""

        async def end() -> None:
            member.may_fail = True
            member.filesystem.fail_sync(after=self._random.randint(1, 3))
            await _wait_for_exit(member)
            member.filesystem.fail_sync(after=None)

        await self._end_and_restart(member, end, seconds)
        if self._random.random() < 0.5:
            await self.kill(member, 0)

    async def fill_disk(self, member: MemoryMember, seconds: float | None = None) -> None:
        async def end() -> None:
            member.may_fail = True
            member.filesystem.capacity_bytes = 0
            await _wait_for_exit(member)
            if member.is_down:
                try:
                    await member.start()
                except* OSError, DiskFailure, StartRefused:
                    assert member.is_down
                else:
                    raise AssertionError(f"{member.name} started on a full disk")
            member.filesystem.capacity_bytes = None

        await self._end_and_restart(member, end, seconds)

    async def _end_and_restart(
        self, member: MemoryMember, end: Callable[[], Awaitable[None]], seconds: float | None
    ) -> None:
        if member in self._ending or not member.is_running:
            return
        self._ending.add(member)
        try:
            await end()
            if member.may_fail and member.is_running:  # a failed member cannot exit while its disk is stalled
                await member.kill(CrashMode.KEEP)
            await self._pause(seconds)
            if not member.is_running:
                await member.wait_ended()
                _check_failure(member)
                await self._start(member)
        finally:
            self._ending.remove(member)

    async def _start(self, member: MemoryMember) -> None:
        try:
            if member in self._cluster.members:
                await member.start()
        except* StartRefused:
            if member not in self.leaving:
                raise

    def _crash_mode(self) -> CrashMode:
        return self._random.choice(list(CrashMode))

    async def isolate(self, member: MemoryMember, seconds: float | None = None) -> None:
        await self._separate([member], seconds)

    async def split(self, member: MemoryMember, seconds: float | None = None) -> None:
        await self._separate([member, self._random.choice(self._cluster.members)], seconds)

    async def cut_one_way(self, member: MemoryMember, seconds: float | None = None) -> None:
        link = member.name, self._random.choice(self._cluster.others(member) or [member]).name
        await self.cut([link[:: self._random.choice([1, -1])]], seconds)

    async def _separate(self, side: list[MemoryMember], seconds: float | None) -> None:
        links = [(here.name, there.name) for here in side for there in self._cluster.members if there not in side]
        await self.cut(links + [link[::-1] for link in links], seconds)
        if self._random.random() < 0.5:  # otherwise the held messages arrive late
            for link in links:
                self._cluster.network.drop_connections(*link)

    async def cut(self, links: Iterable[tuple[str, str]], seconds: float | None = None) -> None:
        """Hold the traffic between (source, target) pairs of hosts."""
        own = Counter(links)
        self._set_cuts(self._cuts + own)
        try:
            await self._pause(seconds)
        finally:
            self._set_cuts(self._cuts - own)

    def _set_cuts(self, cuts: Counter[tuple[str, str]]) -> None:
        self._cuts = cuts
        self._cluster.heal()
        for link in cuts:
            self._cluster.network.partition(*link, one_way=True)

    async def drop(self, member: MemoryMember, _: float | None = None) -> None:
        for other in self._cluster.members:
            self._cluster.network.drop_connections(member.name, other.name)
        await trio.lowlevel.checkpoint()

    async def stall(self, member: MemoryMember, seconds: float | None = None) -> None:
        member.stall_disk()
        try:
            await self._pause(seconds)
        finally:
            member.release_disk()

    async def slow_down(self, member: MemoryMember, seconds: float | None = None) -> None:
        extra = self._random.choice([0.1, 0.5, 2])
        member.disk_seconds += extra
        await self._pause(seconds)
        member.disk_seconds = round(member.disk_seconds - extra, 6)

    async def slow_engine(self, member: MemoryMember, seconds: float | None = None) -> None:
        """Delay engine writes and snapshots, but not the WAL."""
        member.thread_seconds = self._random.choice([0.1, 0.5, 2])
        await self._pause(seconds)
        member.thread_seconds = 0.0

    async def set_clock(self, member: MemoryMember, _: float | None = None) -> None:
        member.wall_offset_seconds = self._random.choice([-1, 1]) * 10 ** self._random.uniform(-3, 6)
        await trio.lowlevel.checkpoint()

    async def end_behind_snapshot(self, _: MemoryMember) -> None:
        """Crash an isolated leader with uncommitted entries, right after its next snapshot.

        After the restart, its WAL must end where its in-memory log did, without the overwritten entries.
        """
        leader = next((member for member in self._cluster.running if member.is_leader), None)
        if leader is None or len(self._cluster.members) < 3:
            return
        self._cluster.isolate(leader)
        async with trio.open_nursery() as calls:
            for _ in range(60):
                calls.start_soon(self._delete_nothing, leader)
                await trio.sleep(0.01)
            calls.cancel_scope.cancel()
        await trio.sleep(3)
        self._cluster.heal()
        await self._take_snapshot_of_all(leader)
        last_index = leader.parts.driver.status().last_index
        await leader.kill(CrashMode.KEEP)
        self._cluster.heal()
        found = StoppedMember(
            data_dir=leader.config.data_dir, wal_dir=None, filesystem=leader.filesystem.clone(), log=null_logger()
        ).read_log()
        assert found.last_index == last_index, (
            f"{leader.name}: the WAL ends at index {found.last_index}, expected {last_index}"
        )
        await leader.start()

    async def _take_snapshot_of_all(self, member: MemoryMember) -> None:
        """Make a member take a snapshot at its last log entry, which requires a pause between writes."""
        snapshotter, driver, applier = member.parts.snapshotter, member.parts.driver, member.parts.applier
        with trio.move_on_after(10):
            await _until(lambda: applier.applied_index == driver.status().last_index)
            self._cluster.isolate(member)  # so that no further entry is appended
            snapshotter._snapshot_count = 0  # so that a snapshot is due
            snapshotter.begin_if_due()
            await _until(lambda: driver.status().snapshot_index == applier.applied_index)
        self._cluster.isolate(member)
        await _until(lambda: member.parts.wal_writer.is_idle)

    @staticmethod
    async def _delete_nothing(member: MemoryMember) -> None:
        with suppress(EtcdError):
            await member.client.delete("not there")

    async def _pause(self, seconds: float | None) -> None:
        await trio.sleep(self._random.choice([0.1, 1, 3, 8]) if seconds is None else seconds)


async def _wait_for_exit(member: MemoryMember) -> None:
    with trio.move_on_after(2):
        await member.wait_ended()


def _check_failure(member: MemoryMember) -> None:
    """Raise the error that stopped a member, unless it is the injected disk error."""
    failure, member.failure, member.may_fail = member.failure, None, False
    if failure is not None:
        _, unexpected = ExceptionGroup(f"{member.name} crashed", [failure]).split((OSError, DiskFailure))
        if unexpected is not None:
            raise unexpected


async def _until(look: Callable[[], bool]) -> None:
    while not look():  # noqa: ASYNC110 # no event tells
        await trio.sleep(0.001)


def power_off_at(member: MemoryMember, operation: int, mode: CrashMode = CrashMode.DROP) -> None:
    """Cut the power before the nth disk operation from now."""
    numbers = count(1)

    def look(_: str) -> None:
        if next(numbers) == operation:
            member.power_off(mode)

    member.before_operation = look


async def mend(cluster: MemoryCluster, disk_seconds: float) -> None:
    """Undo all faults, and wait until all members have converged."""
    cluster.heal()
    for member in cluster.members:
        member.release_disk()
        member.disk_seconds = disk_seconds
        member.filesystem.capacity_bytes = None
        member.filesystem.fail_sync(after=None)
        if not member.is_running:
            await member.wait_ended()  # a fault may have been interrupted
    await cluster.start_all()
    await cluster.wait_converged()
