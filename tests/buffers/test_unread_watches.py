"""Unread watch streams share one budget, and the streams that are being read continue beside them."""

import pytest
import trio

from tests.buffers.held import held_bytes
from tests.buffers.rows import PIECE, ROWS
from tests.frontend.stalled_watchers import V3_WATCHERS, over_grpc, over_json
from tests.storage.mvcc.watching import World, drain, put, watch
from trioetcd.api import messages as m
from trioetcd.scheduling.slicing import run_to_completion
from trioetcd.storage.mvcc import watch_stream
from trioetcd.storage.mvcc.watch_stream import SHARE_BYTES
from trioetcd.testing.cluster import MemoryCluster

VALUES = [b"%08d" % number * 1_000 for number in range(250)]
"""Too small for the watchers' events to be shared."""
BUDGET_BYTES = 1 << 20


@pytest.fixture(autouse=True)
def small_budget(monkeypatch):
    monkeypatch.setattr(watch_stream, "ALL_BYTES_MAX", BUDGET_BYTES)


@pytest.mark.parametrize("protocol", V3_WATCHERS)
async def test_unread_replays_stay_small_and_lose_nothing(autojump_clock, protocol):
    async with MemoryCluster(1) as cluster:
        member, streams = cluster.members[0], 20
        cluster.network.buffer_bytes //= 16
        for value in VALUES:
            await member.client.put("k", value)
        await trio.sleep(5)
        before, readers = held_bytes(member), []
        for _ in range(streams):
            readers.append(await V3_WATCHERS[protocol](await cluster.network.dial("client", member.client_url), 1))
            await trio.sleep(0.1)
        events_bytes = 2 * (2 * BUDGET_BYTES + streams * 2 * SHARE_BYTES)  # as values, and encoded
        bytes_max = events_bytes + streams * ROWS[PIECE].limit() * ROWS[PIECE].copies
        assert held_bytes(member) - before < bytes_max < streams * sum(map(len, VALUES))

        read = await V3_WATCHERS[protocol](await cluster.network.dial("client", member.client_url), 1)
        assert await read(len(VALUES)) == VALUES
        assert await readers[-1](len(VALUES)) == VALUES


def stall(world):
    """Return a stream whose unread events exceed the budget."""
    stream = world.stream()
    stream.create(watch(key=b"stalled"))
    world.do(put(b"stalled", bytes(BUDGET_BYTES)))
    return stream


def test_a_response_counts_until_it_has_been_sent():
    world = World()
    other = world.stream()
    other.create(watch(key=b"k"))
    world.do(put(b"k", bytes(SHARE_BYTES)))
    stream = stall(world)
    assert stream.take().created
    assert stream.take().events
    assert not other.has_capacity
    assert stream.take() is None
    assert other.has_capacity


def test_a_watcher_resumes_if_the_budget_was_freed_while_its_queue_was_full():
    class Listener:
        wakes = 0

        def note_lagging_watcher(self):
            self.wakes += 1

    world = World()
    world.hub.set_listener(listener := Listener())
    stalled, stream = stall(world), world.stream()
    stream.create(watch(key=b"k"))
    world.do(put(b"k", bytes(SHARE_BYTES)))
    world.do(put(b"k"))
    assert (world.hub.status().unsynced, listener.wakes) == (1, 0)
    stalled.close()
    drain(stream)
    assert listener.wakes
    assert world.hub.unsent_bytes == 0


@pytest.mark.parametrize("queued_bytes", [0, SHARE_BYTES], ids=["a batch exceeds the share", "the share is full"])
@pytest.mark.parametrize("reads", [True, False])
def test_compaction_waits_a_while_for_a_watcher_that_only_the_shared_budget_holds_back(
    monkeypatch, queued_bytes, reads
):
    monkeypatch.setattr("trioetcd.storage.mvcc.compaction.HELD_SLICES_MAX", 10)
    world = World()
    stall(world)
    stream, compaction = world.stream(), world.machine.store.compaction
    stream.create(watch(key=b"k"))
    world.do(put(b"k", bytes(queued_bytes)))
    world.do(*(put(b"k", bytes(SHARE_BYTES // 2)) for _ in range(4)))
    world.do(m.CompactionRequest(revision=world.machine.store.revision))
    received = []
    for _ in range(20):
        compaction.run_slice()
        run_to_completion(world.hub.catch_up_slices())
        received += drain(stream) if reads else []
    assert not compaction.is_pending
    received += drain(stream)
    assert received[-1].canceled != reads
    assert (sum(len(one.events) for one in received) == 5) == reads


async def open_unread_watches(cluster, count):
    connections = [await cluster.network.dial("client", cluster.members[0].client_url) for _ in range(count)]
    for connection in connections:
        await over_grpc(connection, 0)
    await trio.sleep(0.1)
    return connections


async def test_an_unread_watch_does_not_hold_a_compaction_after_the_budget_was_freed(autojump_clock, monkeypatch):
    monkeypatch.setattr("trioetcd.storage.mvcc.compaction.HELD_SLICES_MAX", 10)
    async with MemoryCluster(1) as cluster:
        client, (_, *others) = cluster.members[0].client, await open_unread_watches(cluster, 4)
        for _ in range(10):
            response = await client.put("k", bytes(100_000))
        for connection in others:
            await connection.aclose()
        await trio.sleep(1)
        with trio.fail_after(1):
            await client.compact(response.header.revision, physical=True)


async def test_unread_watches_do_not_keep_a_full_store_from_being_compacted(autojump_clock):
    async with MemoryCluster(1, quota_backend_bytes=4_000_000, compact_when_full=True) as cluster:
        await open_unread_watches(cluster, 8)
        for _ in range(45):
            await cluster.members[0].client.put("k", bytes(100_000))
            await trio.sleep(1)


def test_compaction_waits_for_as_long_as_a_watcher_that_is_held_to_its_share_keeps_reading(monkeypatch):
    monkeypatch.setattr("trioetcd.storage.mvcc.watch_hub._UNREAD_SLICES_MAX", 3)
    world = World()
    stall(world)
    stream, compaction = world.stream(), world.machine.store.compaction
    stream.create(watch(key=b"k"))
    for _ in range(10):
        world.do(put(b"k", bytes(SHARE_BYTES)))
    world.do(m.CompactionRequest(revision=world.machine.store.revision))
    received = []
    for _ in range(12):
        run_to_completion(world.hub.catch_up_slices())
        compaction.run_slice()
        compaction.run_slice()
        received += drain(stream)
    assert not compaction.is_pending
    assert sum(len(one.events) for one in received) == 10


def test_compaction_waits_for_a_watcher_that_is_still_reading_more_than_its_share(monkeypatch):
    monkeypatch.setattr("trioetcd.storage.mvcc.watch_hub._UNREAD_SLICES_MAX", 3)
    world = World()
    stream, compaction = world.stream(), world.machine.store.compaction
    stream.create(watch(key=b"k"))
    for _ in range(6):
        world.do(put(b"k", bytes(SHARE_BYTES)))
    stall(world)
    for _ in range(4):
        world.do(put(b"k", bytes(SHARE_BYTES)))
    world.do(m.CompactionRequest(revision=world.machine.store.revision))
    received = []
    for _ in range(20):
        run_to_completion(world.hub.catch_up_slices())
        compaction.run_slice()
        received += filter(None, [stream.take()])
    assert not compaction.is_pending
    assert sum(len(one.events) for one in received) == 10


async def test_a_slow_watch_does_not_keep_a_full_store_from_being_compacted(autojump_clock, nursery):
    async def read_slowly():
        while await connection.receive_some(20_000):  # noqa: ASYNC110 # a slow reader
            await trio.sleep(0.1)

    async with MemoryCluster(1, quota_backend_bytes=30_000_000, compact_when_full=True) as cluster:
        cluster.network.buffer_bytes //= 16
        await open_unread_watches(cluster, 8)
        connection = await cluster.network.dial("client", cluster.members[0].client_url)
        await over_json(connection, 0)
        nursery.start_soon(read_slowly)
        for _ in range(330):
            await cluster.members[0].client.put("k", bytes(100_000))
            await trio.sleep(0.05)
        status = await cluster.members[0].client.status()
        assert not status.errors
        assert status.dbSizeInUse < 30_000_000, "33 MB were written"
        nursery.cancel_scope.cancel()
