"""The writes that follow an outgoing snapshot stay in the leader's WAL, and only while the follower needs them."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import pytest
import trio

from tests.node.space.real_disks import Lines
from trioetcd.node.background import purge
from trioetcd.node.consensus.snapshotting import IncomingSnapshot
from trioetcd.node.space import disk_monitor
from trioetcd.storage.wal.segment import present_segments
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

VALUE_BYTES = 100_000
SEGMENT_BYTES = 500_000
LOG_BYTES = 900_000
MAX_WALS = 3


@dataclass
class Transfer:
    cluster: MemoryCluster
    leader: MemoryMember
    follower: MemoryMember
    log: Lines
    may_finish: trio.Event

    async def write(self, count: int) -> None:
        """The database stays smaller than the entries, so a follower without a pin would get a snapshot."""
        for _ in range(count):
            revision = (await self.leader.client.put("key", bytes(VALUE_BYTES))).header.revision
            if revision % 5 == 0:
                await self.leader.client.compact(revision, physical=True)

    def segments(self) -> int:
        return len(present_segments(self.leader.filesystem, self.leader.config.wal_directory))

    async def fill_and_purge(self) -> None:
        await self.write(40)
        await trio.sleep(purge.INTERVAL_SECONDS)
        assert self.segments() >= 40 * VALUE_BYTES // SEGMENT_BYTES

    async def wait_released(self, seconds: float) -> None:
        await self.cluster.wait_for(lambda: self.segments() <= MAX_WALS, "a purge", timeout_seconds=seconds)

    async def finish(self) -> int:
        """Let the follower catch up, and return the number of snapshots that it needed."""
        self.may_finish.set()
        await self.cluster.wait_converged()
        return len(self.log.having("sending a snapshot"))

    def blames_the_disk(self) -> bool:
        (line,) = self.log.having("a follower needs a snapshot")
        return "disk space" in line["reason"]


@asynccontextmanager
async def slow_transfer(monkeypatch: pytest.MonkeyPatch, **settings: Any) -> AsyncIterator[Transfer]:
    log, may_finish, finish = Lines(), trio.Event(), IncomingSnapshot.finish

    async def finish_late(incoming: IncomingSnapshot) -> None:
        await may_finish.wait()
        await finish(incoming)

    monkeypatch.setattr(IncomingSnapshot, "finish", finish_late)
    sizes = {"memory_budget_bytes": LOG_BYTES * 4 // 3, "wal_segment_bytes": SEGMENT_BYTES, "max_wals": MAX_WALS}
    async with MemoryCluster(3, log=log.logger, heartbeat_interval_ms=200, **sizes | settings) as cluster:
        leader = await cluster.wait_leader()
        transfer = Transfer(cluster, leader, cluster.others(leader)[0], log, may_finish)
        await transfer.follower.stop()
        await transfer.write(10)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(transfer.follower.start)
            await cluster.wait_for(lambda: log.having("sending a snapshot"), "the transfer to start")
            yield transfer
            nursery.cancel_scope.cancel()


async def test_the_leader_stays_within_its_budget_and_sends_one_snapshot(autojump_clock, monkeypatch):
    async with slow_transfer(monkeypatch) as transfer:
        for _ in range(8 * LOG_BYTES // VALUE_BYTES):
            await transfer.write(1)
            assert transfer.leader.parts.driver.status().log_bytes < LOG_BYTES + 2 * VALUE_BYTES
        await trio.sleep(purge.INTERVAL_SECONDS)
        assert await transfer.finish() == 1
        await transfer.wait_released(3)


async def test_the_follower_gains_on_a_writer_although_a_read_is_as_slow_as_a_write(autojump_clock, monkeypatch):
    async with slow_transfer(monkeypatch, disk_seconds=0.02, wal_segment_bytes=8_000_000) as transfer:
        await transfer.write(40)
        transfer.may_finish.set()
        await transfer.write(40)
        assert transfer.leader.parts.raw_node.last_index - transfer.follower.parts.raw_node.last_index < 5
        assert await transfer.finish() == 1


@pytest.mark.parametrize("event", ["dies during the transfer", "dies after it", "is removed", "has a new leader"])
async def test_segments_are_released_without_another_write_when_the_follower(autojump_clock, monkeypatch, event):
    async with slow_transfer(monkeypatch) as transfer:
        cluster, leader, follower = transfer.cluster, transfer.leader, transfer.follower
        await transfer.fill_and_purge()
        if event == "dies after it":
            leader.thread_seconds = 0.5  # delays its reads of the WAL
            transfer.may_finish.set()
            await cluster.wait_for(lambda: transfer.log.having("applied snapshot"), "the installation")
        if event == "is removed":
            await cluster.remove_member(follower, through=leader.client)
        elif event == "has a new leader":
            leader.parts.driver.transfer_leadership(cluster.others(leader)[1].id)
        else:
            await follower.kill()
        await transfer.wait_released(15 if "dies" in event else 3)


async def test_a_follower_that_responds_keeps_its_segments_while_its_disk_stalls(autojump_clock, monkeypatch):
    async with slow_transfer(monkeypatch, disk_seconds=0.01) as transfer:
        await transfer.write(40)
        transfer.may_finish.set()
        await transfer.cluster.wait_for(lambda: transfer.log.having("sent a snapshot"), "the transfer to end")
        transfer.follower.stall_disk()
        await trio.sleep(purge.INTERVAL_SECONDS)
        assert transfer.segments() > MAX_WALS
        transfer.follower.release_disk()
        assert await transfer.finish() == 1


async def test_a_follower_that_stops_acknowledging_gets_a_larger_but_bounded_window(autojump_clock, monkeypatch):
    monkeypatch.setattr("trioetcd.node.consensus.wal_pins.INFLIGHT_BYTES_MAX", 2_000_000)
    async with slow_transfer(monkeypatch, disk_seconds=0.01) as transfer:
        await transfer.write(50)
        transfer.leader.thread_seconds = 0.1  # delays its reads of the WAL
        transfer.may_finish.set()
        await transfer.cluster.wait_for(lambda: transfer.log.having("applied snapshot"), "the installation")
        transfer.follower.stall_disk()
        await trio.sleep(10)
        progress = transfer.leader.parts.raw_node.status().progress[transfer.follower.id]
        assert 2_000_000 < progress.inflight_bytes < 2_000_000 + LOG_BYTES // 6 + SEGMENT_BYTES
        transfer.follower.release_disk()


async def test_too_many_writes_need_a_second_snapshot(autojump_clock, monkeypatch):
    async with slow_transfer(monkeypatch) as transfer:
        await transfer.fill_and_purge()
        await transfer.write(8 * LOG_BYTES // VALUE_BYTES)
        await transfer.wait_released(3)
        assert await transfer.finish() == 2
        assert not transfer.blames_the_disk()


@pytest.mark.parametrize("then", ["nothing", "space is freed", "too many writes"])
async def test_segments_are_released_within_seconds_when_the_disk_fills(autojump_clock, monkeypatch, then):
    """The log blames the disk only if more space would have avoided the second snapshot."""
    free_bytes = 1 << 40
    monkeypatch.setattr("trioetcd.testing.disk.MemoryFileSystem.free_bytes", lambda *_: free_bytes)
    async with slow_transfer(monkeypatch) as transfer:
        await transfer.fill_and_purge()
        free_bytes = disk_monitor.DATABASE_RESERVE_BYTES + 5 * SEGMENT_BYTES
        await transfer.wait_released(4)
        if then == "space is freed":
            free_bytes = 1 << 40
            await trio.sleep(2 * disk_monitor.INTERVAL_SECONDS)
        elif then == "too many writes":
            await transfer.write(8 * LOG_BYTES // VALUE_BYTES)
        assert await transfer.finish() == 2
        assert transfer.blames_the_disk() == (then != "too many writes")
