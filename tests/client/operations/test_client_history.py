"""`history` on simulated clusters."""

from functools import partial
from random import Random

import pytest
import trio

from tests.client.operations.history_model import Model, change_of, changes_of
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.api.standby import StandbyRequest
from trioetcd.client import Compacted, FutureRevision, RolledBack, Unavailable, Unimplemented
from trioetcd.client.transport.methods import METHODS
from trioetcd.node.service.standby import StandbyService
from trioetcd.node.service.watch import WatchSession
from trioetcd.storage.mvcc.watch_delivery import WatchDelivery
from trioetcd.storage.mvcc.watch_hub import WatchHub
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import open_client

pytestmark = pytest.mark.usefixtures("transport")


def reader_of(cluster, members):
    return open_client(cluster.network, [one.client_url for one in members], Random(0), retry_seconds=10)


@pytest.fixture
def replay_limit(monkeypatch):
    """Members replay only the revisions up to `replay_limit["revision"]`, so that a fault can interrupt a replay."""
    limit, is_ready, replay = {"revision": None}, WatchHub._is_ready, WatchHub._replay

    def is_allowed(hub, watcher):
        is_held = limit["revision"] is not None and limit["revision"] < watcher.next_revision < hub.store.revision
        return not is_held and is_ready(hub, watcher)

    monkeypatch.setattr(WatchHub, "_is_ready", is_allowed)
    monkeypatch.setattr(WatchHub, "_replay", lambda hub, ready, _: replay(hub, ready, 1))
    return limit


async def write_five(client):
    for number in range(5):
        await client.put("k", str(number))
    await client.put("other")
    return [(number + 2, "PUT", b"k", b"%d" % number) for number in range(5)]


@pytest.mark.parametrize("seed", range(3))
async def test_a_history_matches_the_model(autojump_clock, replay_limit, seed):
    async def disturb(victim, kills, compacts):
        if kills:
            await victim.kill()
            await cluster.wait_leader()
        if compacts:
            await model.compact()
        replay_limit["revision"] = None
        for member in cluster.running:
            member.parts.machine.watch_hub.wake()

    async with MemoryCluster(3) as cluster:
        model = Model(None, seed, value_bytes=4)
        for number, (kills, compacts) in enumerate([(True, False), (False, True), (True, True)]):
            victim = cluster.members[(seed + number) % 3]
            async with reader_of(cluster, cluster.others(victim)) as model.client:
                await model.write(15)
                async with reader_of(cluster, [victim, *cluster.others(victim)]) as reader:
                    first = next(one for one in model.changes if one[0] >= model.compacted and one[2] != b"b")
                    replay_limit["revision"] = first[0]
                    await model.check(reader, partial(disturb, victim, kills, compacts))
                    for _ in range(3):
                        await model.check(reader)
            if kills:
                await victim.start()
    assert model.outcomes.keys() >= {"cut", "complete"}


async def test_a_history_ends_without_waiting_on_an_idle_cluster(autojump_clock):
    async with MemoryCluster(1) as cluster:
        with trio.fail_after(2):
            assert await changes_of(cluster.client, "k") == []
            written = await write_five(cluster.client)
            assert await changes_of(cluster.client, "k") == written
            assert await changes_of(cluster.client, "never") == []
            assert await changes_of(cluster.client, "a", range_end="l", start_revision=4) == written[2:]
            assert await changes_of(cluster.client.namespace("ot"), "", prefix=True) == [(7, "PUT", b"her", b"")]


async def test_a_start_revision_must_be_retained(autojump_clock):
    async with MemoryCluster(1) as cluster:
        await write_five(cluster.client)
        await cluster.client.compact((await cluster.client.delete("k")).header.revision, physical=True)
        assert await changes_of(cluster.client, "k", start_revision=8) == [(8, "DELETE", b"k", b"")]
        assert await changes_of(cluster.client, "k", start_revision=9) == []
        with pytest.raises(Compacted) as raised:
            await changes_of(cluster.client, "k", start_revision=7)
        assert raised.value.revision == 8
        with pytest.raises(FutureRevision):
            await changes_of(cluster.client, "k", start_revision=10)


async def test_a_slow_replay_is_not_taken_for_an_end_or_a_failure(autojump_clock, replay_limit):
    async def release():
        await trio.sleep(40)
        replay_limit["revision"] = None

    async with MemoryCluster(1) as cluster, trio.open_nursery() as nursery:
        written = await write_five(cluster.client)
        replay_limit["revision"] = 2
        nursery.start_soon(release)
        assert await changes_of(cluster.client, "k") == written
        assert replay_limit["revision"] is None


@pytest.mark.parametrize("is_root", [True, False])
async def test_a_member_whose_replays_all_wait_is_not_refused(autojump_clock, monkeypatch, is_root):
    """A member finishes replaying a large deletion, even for a cancelled watch, before it starts another replay."""

    async def deny(*_):
        raise ApiError.of(ErrorKind.PERMISSION_DENIED)

    if not is_root:
        monkeypatch.setattr(StandbyService, "control", deny)
    is_ready = WatchHub._is_ready
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        written, busy_until = await write_five(client), trio.current_time() + 20
        monkeypatch.setattr(WatchHub, "_is_ready", lambda *args: trio.current_time() > busy_until and is_ready(*args))
        assert await changes_of(client, "k") == written


async def test_a_server_that_ignores_progress_requests_is_reported(autojump_clock, monkeypatch):
    monkeypatch.setattr(WatchHub, "request_progress", lambda *_: None)
    unknown = METHODS[StandbyRequest]._replace(json_path="/v3/unknown", grpc_path="/unknown/Unknown")
    monkeypatch.setitem(METHODS, StandbyRequest, unknown)  # as on etcd
    async with MemoryCluster(1) as cluster:
        written = await write_five(cluster.client)
        async with cluster.client.history("k") as history:
            assert [change_of(await anext(history)) for _ in written] == written
            with trio.fail_after(11), pytest.raises(Unimplemented, match="from revision 7 on may be missing"):
                await anext(history)


async def test_progress_that_precedes_the_creation_is_ignored(autojump_clock, monkeypatch):
    def create_late(session, request):
        session._stream.push(WatchDelivery(-1, 7))
        create(session, request)

    create = WatchSession._create
    monkeypatch.setattr(WatchSession, "_create", create_late)
    async with MemoryCluster(1) as cluster:
        assert await write_five(cluster.client) == await changes_of(cluster.client, "k")


@pytest.mark.parametrize("error", [Unavailable, RolledBack])
async def test_a_lost_cluster_does_not_look_like_the_end(autojump_clock, replay_limit, error):
    async with MemoryCluster(1) as cluster, reader_of(cluster, cluster.members) as reader:
        (member,) = cluster.members
        await write_five(reader)
        replay_limit["revision"] = 2
        async with reader.history("k") as history:
            await member.kill()
            if error is RolledBack:
                member.wipe()
                await member.start()
            with trio.fail_after(30), pytest.raises(error):
                _ = [event async for event in history]


async def test_a_member_that_is_still_building_a_replay_keeps_its_stream(autojump_clock, replay_limit, monkeypatch):
    async def release():
        await trio.sleep(60)
        replay_limit["revision"] = None
        hubs[0].wake()

    def add(hub, watcher, original=WatchHub.add):
        hubs.append(hub)
        original(hub, watcher)

    hubs = []
    async with MemoryCluster(1) as cluster, trio.open_nursery() as nursery:
        expected, replay_limit["revision"] = await write_five(cluster.client), 3
        monkeypatch.setattr(WatchHub, "add", add)
        nursery.start_soon(release)
        assert await changes_of(cluster.client, "k") == expected
    assert len(hubs) == 1


@pytest.mark.parametrize("max_txn_ops", [1, 128])
async def test_deleted_values_are_read_until_a_compaction_overtakes_them(autojump_clock, max_txn_ops):
    async with MemoryCluster(1, max_txn_ops=max_txn_ops) as cluster:
        client, values = cluster.client, []
        for number in range(20):
            await client.put("k", str(number))
            revision = (await client.delete("k")).header.revision
        async with client.history("k", deletions=True) as history:
            assert [int(one.prev_kv.value) async for one in history] == [*range(20)]
        async with client.history("k", deletions=True) as history:
            await client.compact(revision)
            with pytest.raises(Compacted) as caught:  # noqa: PT012 # it depends on how many were read ahead
                async for event in history:
                    values += [int(event.prev_kv.value)]
        assert (caught.value.revision, values) == (revision, [*range(len(values))])
