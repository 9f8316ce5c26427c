"""Faults of machines, disks and networks, on whole clusters in memory."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import count
from random import Random

import pytest
import trio

from trioetcd.client import EtcdError
from trioetcd.config import StartRefused
from trioetcd.log import null_logger
from trioetcd.node.startup.inspection import StoppedMember
from trioetcd.storage.wal import DiskFailure
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.disk import CrashMode
from trioetcd.testing.member import MemoryMember


class Faults:
    """Does to a cluster what the world does, one thing after the other."""

    def __init__(self, cluster: MemoryCluster, random: Random) -> None:
        self._cluster = cluster
        self._random = random

    def kinds(self) -> tuple[Callable[[MemoryMember], Awaitable[None]], ...]:
        """What is done, each as often as it is here."""
        return (
            *(self.kill, self.stop, self.isolate, self.cut_one_way, self.stall, self.drop, self.kill_all),
            *(self.fail_sync, self.fill_disk, self.slow_down, self.set_clock, self.end_behind_snapshot),
        )

    async def run(self) -> None:
        """Do any of them to any member, until cancelled."""
        faults = self.kinds()
        while True:
            await trio.sleep(self._random.uniform(0, 4))
            await self._random.choice(faults)(self._random.choice(self._cluster.members))

    async def kill(self, member: MemoryMember) -> None:
        await member.kill(self._random.choice(list(CrashMode)))
        await self._pause()
        await member.start()

    async def kill_all(self, _: MemoryMember) -> None:
        mode = self._random.choice(list(CrashMode))
        for member in self._cluster.members:
            member.power_off(mode)
        for member in self._cluster.members:
            await member.wait_ended()
        await self._cluster.start_all()

    async def stop(self, member: MemoryMember) -> None:
        with trio.CancelScope(shield=True):  # else the member would end later, when all is at rest
            await member.stop()
        await self._pause()
        await member.start()

    async def isolate(self, member: MemoryMember) -> None:
        self._cluster.isolate(member)
        await self._pause()
        if self._random.random() < 0.5:
            for other in self._cluster.members:
                self._cluster.network.drop_connections(member.name, other.name)
        self._cluster.heal()

    async def cut_one_way(self, member: MemoryMember) -> None:
        other = self._random.choice(self._cluster.members)
        self._cluster.network.partition(member.name, other.name, one_way=True)
        await self._pause()
        self._cluster.heal()

    async def stall(self, member: MemoryMember) -> None:
        member.stall_disk()
        await self._pause()
        member.release_disk()

    async def drop(self, member: MemoryMember) -> None:
        for other in self._cluster.members:
            self._cluster.network.drop_connections(member.name, other.name)
        await trio.lowlevel.checkpoint()

    async def fail_sync(self, member: MemoryMember) -> None:
        """A sync fails and the member ends. What it was to write can still be read, until the power goes."""
        member.may_fail = True
        member.filesystem.fail_sync(after=self._random.randint(1, 3))
        with trio.move_on_after(10):
            await member.wait_ended()
        member.filesystem.fail_sync(after=None)
        await self._start_failed(member)
        if self._random.random() < 0.5:
            await member.kill(CrashMode.DROP)
            await member.start()

    async def fill_disk(self, member: MemoryMember) -> None:
        """Nothing can be written any more, and the member ends; it starts when there is room again."""
        member.may_fail = True
        member.filesystem.capacity_bytes = 0
        with trio.move_on_after(10):
            await member.wait_ended()
        if member.is_down:
            with pytest.raises((OSError, DiskFailure, StartRefused, ExceptionGroup)):
                await member.start()
        member.filesystem.capacity_bytes = None
        await self._start_failed(member)

    async def _start_failed(self, member: MemoryMember) -> None:
        await self._pause()
        if member.is_down:
            assert member.failure is not None
            await member.start()
        member.may_fail = False

    async def slow_down(self, member: MemoryMember) -> None:
        before, member.disk_seconds = member.disk_seconds, self._random.choice([0.1, 0.5, 2])
        await self._pause()
        member.disk_seconds = before

    async def set_clock(self, member: MemoryMember) -> None:
        member.wall_offset_seconds = self._random.choice([-1, 1]) * 10 ** self._random.uniform(-3, 6)
        await trio.lowlevel.checkpoint()

    async def end_behind_snapshot(self, _: MemoryMember) -> None:
        """A leader that was cut off has written more than the others, and ends right behind its next snapshot.

        Its log on the disk has to end where that in memory did, and not with what was overwritten.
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
        assert found.last_index == last_index, f"{leader.name}: {found.last_index}, not {last_index}"
        await leader.start()

    async def _take_snapshot_of_all(self, member: MemoryMember) -> None:
        """Let a member take a snapshot that its log ends with. Only a pause between writes leaves room for one."""
        snapshotter, driver, applier = member.parts.snapshotter, member.parts.driver, member.parts.applier
        with trio.move_on_after(10):
            await _until(lambda: applier.applied_index == driver.status().last_index)
            self._cluster.isolate(member)  # so that no entry follows
            snapshotter._snapshot_count = 0  # so that it is due
            snapshotter.begin_if_due()
            await _until(lambda: driver.status().snapshot_index == applier.applied_index)
        self._cluster.isolate(member)
        await _until(lambda: member.parts.wal_writer.is_idle)

    @staticmethod
    async def _delete_nothing(member: MemoryMember) -> None:
        with suppress(EtcdError):
            await member.client.delete("not there")

    async def _pause(self) -> None:
        await trio.sleep(self._random.choice([0.1, 1, 3, 8]))


async def _until(look: Callable[[], bool]) -> None:
    while not look():  # noqa: ASYNC110 # no event tells
        await trio.sleep(0.001)


def power_off_at(member: MemoryMember, operation: int, mode: CrashMode = CrashMode.DROP) -> None:
    """Turn the power off before the n-th operation on the disk from now."""
    numbers = count(1)

    def look(_: str) -> None:
        if next(numbers) == operation:
            member.power_off(mode)

    member.before_operation = look


async def mend(cluster: MemoryCluster, disk_seconds: float) -> None:
    """Undo all faults, and wait until all members are alike."""
    cluster.heal()
    for member in cluster.members:
        member.release_disk()
        member.disk_seconds = disk_seconds
        member.filesystem.capacity_bytes = None
        member.filesystem.fail_sync(after=None)
        if not member.is_running:
            await member.wait_ended()  # the faults may have ended in the middle of one
    await cluster.start_all()
    await cluster.wait_converged()
