"""A returning follower receives the entries that it missed from the leader's WAL, unless it needs a snapshot."""

import errno
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.node.lagging import SETTINGS
from tests.node.space.real_disks import Lines
from trioetcd.node.background import purge
from trioetcd.peer.transport import Transport
from trioetcd.raft import Message, MessageType
from trioetcd.storage.wal.index import PAGE_BYTES
from trioetcd.storage.wal.segment import present_segments
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

VALUE = b"v" * 10_000


async def put_values(member: MemoryMember, count: int, value: bytes = VALUE) -> None:
    for number in range(count):
        await member.client.put(f"key{number % 50}", value)


@asynccontextmanager
async def filled(size: int = 3, values: int = 150, **settings: Any) -> AsyncIterator[tuple[MemoryCluster, Lines]]:
    log = Lines()
    async with MemoryCluster(size, log=log.logger, **{"wal_segment_bytes": 300_000} | SETTINGS | settings) as cluster:
        await put_values(await cluster.wait_leader(), values)
        await cluster.wait_converged()
        yield cluster, log


async def miss_writes(cluster: MemoryCluster, count: int = 60) -> tuple[MemoryMember, MemoryMember]:
    """Stop a follower during some writes. Return the leader and that follower."""
    leader = await cluster.wait_leader()
    behind = cluster.others(leader)[0]
    await behind.stop()
    await put_values(leader, count)
    return leader, behind


async def catch_up(cluster: MemoryCluster, log: Lines) -> int:
    """Start all members, wait until they agree, and return the number of snapshots that were installed."""
    await cluster.start_all()
    await cluster.wait_converged()
    return len(log.having("applied snapshot"))


def segments_of(member: MemoryMember) -> list[Path]:
    directory = member.config.wal_directory
    return [directory / str(name) for name in present_segments(member.filesystem, directory)]


@pytest.fixture
def appends(monkeypatch: pytest.MonkeyPatch) -> list[Message]:
    sent, send = [], Transport.send

    def record(transport: Transport, messages: list[Message]) -> None:
        sent.extend(message for message in messages if message.type is MessageType.APP)
        send(transport, messages)

    monkeypatch.setattr(Transport, "send", record)
    return sent


def payload_to(member: MemoryMember, appends: list[Message]) -> int:
    return sum(len(entry.data) for message in appends if message.to == member.id for entry in message.entries)


@pytest.mark.parametrize("values", [150, 600])
async def test_a_follower_receives_what_it_missed_once_whatever_the_size_of_the_store(autojump_clock, appends, values):
    async with filled(values=values) as (cluster, log):
        _, behind = await miss_writes(cluster)
        appends.clear()
        assert await catch_up(cluster, log) == 0
        assert 60 * len(VALUE) < payload_to(behind, appends) < 61 * len(VALUE)


async def test_a_leader_that_has_just_restarted_serves_its_wal(autojump_clock):
    async with filled() as (cluster, log):
        await miss_writes(cluster)
        for member in cluster.running:
            await member.kill()
        assert await catch_up(cluster, log) == 0


async def leave_uncommitted(cluster: MemoryCluster, leader: MemoryMember, count: int) -> None:
    cluster.isolate(leader)
    last_index = leader.parts.raw_node.last_index
    for _ in range(count):
        with trio.move_on_after(0.002):
            await leader.client.put("lost", VALUE)
    assert leader.parts.raw_node.last_index == last_index + count
    await leader.kill()
    cluster.heal()


async def test_a_long_uncommitted_tail_is_replaced_after_a_few_probes(autojump_clock, appends):
    async with filled() as (cluster, log):
        former = await cluster.wait_leader()
        await leave_uncommitted(cluster, former, 50)
        await put_values(await cluster.wait_leader(), 70)
        await (second := await cluster.wait_leader()).kill()  # the next leader probes from beyond that tail
        await second.start()
        await put_values(await cluster.wait_leader(), 10)
        appends.clear()
        assert await catch_up(cluster, log) == 0
        assert len([message for message in appends if message.to == former.id]) < 25


async def test_entries_that_were_overwritten_in_the_leaders_wal_are_not_served(autojump_clock):
    async with filled(5) as (cluster, log):
        former, behind = await miss_writes(cluster, 10)
        await leave_uncommitted(cluster, former, 40)
        await put_values(leader := await cluster.wait_leader(), 20)
        await former.start()
        await cluster.wait_converged()
        leader.parts.driver.transfer_leadership(former.id)
        await cluster.wait_for(lambda: former.is_leader, "the transfer")
        await put_values(former, 30)
        assert await catch_up(cluster, log) == 0
        assert not (await behind.client.get("lost", serializable=True)).kvs


async def test_a_leader_that_has_received_a_snapshot_does_not_serve_across_it(autojump_clock):
    async with filled(5) as (cluster, log):
        leader, _ = await miss_writes(cluster, 10)
        successor = cluster.others(leader)[1]
        await successor.stop()
        await put_values(leader, 60)
        leader.filesystem.unlink(segments_of(leader)[-2])
        await successor.start()
        await cluster.wait_converged()
        leader.parts.driver.transfer_leadership(successor.id)
        await cluster.wait_for(lambda: successor.is_leader, "the transfer")
        await put_values(successor, 20)
        assert await catch_up(cluster, log) == 2
        assert "has received a snapshot" in log.having("needs a snapshot")[-1]["reason"]


async def test_purged_entries_need_a_snapshot(autojump_clock):
    async with filled(max_wals=1) as (cluster, log):
        leader, _ = await miss_writes(cluster)
        await trio.sleep(purge.INTERVAL_SECONDS)
        assert len(segments_of(leader)) <= 2
        assert await catch_up(cluster, log) == 1
        assert [(line["level"], "purged" in line["reason"]) for line in log.having("needs a")] == [("info", True)]


@pytest.mark.parametrize("damage", ["flip", "zero", "truncate", "unreadable"])
async def test_a_damaged_segment_causes_a_warning_and_a_snapshot(autojump_clock, damage):
    async with filled() as (cluster, log):
        leader, _ = await miss_writes(cluster)
        disk, path = leader.filesystem, segments_of(leader)[-2]

        def fail(*_: object) -> None:
            raise OSError(errno.EIO, "Input/output error", str(path))

        if damage == "flip":
            disk.flip_bit(path, 150_000)
        elif damage == "zero":
            disk.overwrite(path, 100_000, bytes(200_000))
        elif damage == "truncate":
            disk.truncate(path, 150_000)
        else:
            disk.open = lambda one, open_file=disk.open: (fail if one == path else open_file)(one)
        assert await catch_up(cluster, log) == 1
        [line] = log.having("needs a snapshot")
        assert line["level"] == "warn"
        assert str(path) in line["reason"]
        assert leader.is_leader


async def test_a_snapshot_is_sent_if_it_is_smaller_than_the_entries(autojump_clock):
    async with filled() as (cluster, log):
        leader, _ = await miss_writes(cluster, 0)
        await put_values(leader, 100, VALUE * 3)
        await leader.client.compact((await leader.client.get("key0")).header.revision, physical=True)
        assert 1 << 20 < leader.parts.machine.used_bytes < 2 << 20
        assert await catch_up(cluster, log) == 1
        assert "smaller" in log.having("needs a snapshot")[0]["reason"]


async def test_followers_that_stop_acknowledging_hold_only_their_share_of_the_budget(autojump_clock, appends):
    async with filled(5, memory_budget_bytes=4 << 20) as (cluster, log):
        leader, first = await miss_writes(cluster, 0)
        lagging = [first, cluster.others(leader)[1]]
        await lagging[1].stop()
        await put_values(leader, 300)
        appends.clear()
        for member in lagging:
            member.disk_seconds = 12  # a probe needs no write
        await cluster.start_all()
        await trio.sleep(10)
        assert all(0 < payload_to(member, appends) < (4 << 20) // 8 // 4 + PAGE_BYTES for member in lagging)
        for member in lagging:
            member.disk_seconds = 0
        assert await catch_up(cluster, log) == 0
