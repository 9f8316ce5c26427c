"""Only streams that require a leader are closed after three election timeouts without one."""

from collections import Counter
from contextlib import ExitStack
from random import Random

import pytest
import trio
from trio.testing import MockClock

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.net.http11 import ClientConnection
from trioetcd.net.sockets.pacing import CALLS_PER_ITERATION
from trioetcd.node.background.leaderless import LeaderlessStreams
from trioetcd.node.calls import ANYONE
from trioetcd.node.leadership import Leadership
from trioetcd.raft.types import NO_NODE, StateType
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember, open_client

ELECTION_SECONDS = 1.0


async def test_streams_are_closed_after_three_election_timeouts_without_a_leader(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    leadership = Leadership(member_id=1, clock=trio.current_time)
    streams = LeaderlessStreams(leadership=leadership, election_timeout_seconds=ELECTION_SECONDS)
    ended: list[float] = []
    await nursery.start(streams.run)

    def lead(member: int) -> None:
        leadership.update(lead=member, state=StateType.FOLLOWER, term=1)

    with streams.on_leader_loss(lambda: ended.append(trio.current_time())):
        await trio.sleep(2.9)
        lead(2)
        await trio.sleep(10)
        lead(NO_NODE)
        await trio.sleep(2.9)
        lead(2)
        await trio.sleep(10)
        assert ended == []
        lead(NO_NODE)
        lost_at = trio.current_time()
        await trio.sleep(100)
        assert ended == [lost_at + 3 * ELECTION_SECONDS]
        lead(2)
        await trio.sleep(1)
    lead(NO_NODE)
    await trio.sleep(100)
    assert len(ended) == 1


async def test_many_streams_are_closed_in_batches_across_event_loop_iterations(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    leadership = Leadership(member_id=1, clock=trio.current_time)
    streams = LeaderlessStreams(leadership=leadership, election_timeout_seconds=ELECTION_SECONDS)
    ended_in: Counter[int] = Counter()  # closes per event loop iteration
    turns = 0

    class Turns(trio.abc.Instrument):
        def before_io_wait(self, timeout: float) -> None:
            nonlocal turns
            turns += 1

    await nursery.start(streams.run)
    with ExitStack() as stack:
        for _ in range(1000):
            stack.enter_context(streams.on_leader_loss(lambda: ended_in.update([turns])))
        trio.lowlevel.add_instrument(Turns())
        await trio.sleep(100)
    assert ended_in.total() == 1000
    assert max(ended_in.values()) == CALLS_PER_ITERATION


async def _isolated_follower(cluster: MemoryCluster) -> MemoryMember:
    leader = await cluster.wait_leader()
    follower = cluster.others(leader)[0]
    for other in cluster.members:
        if other is not follower:
            cluster.network.partition(follower.name, other.name)
    return follower


async def test_a_watch_on_an_isolated_member_fails_only_if_it_requires_a_leader(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        follower = await _isolated_follower(cluster)
        watch = follower.services.watch
        async with watch.open(ANYONE._replace(require_leader=True)) as asking, watch.open(ANYONE) as content:
            for session in (asking, content):
                session.handle(m.WatchRequest(create_request=m.WatchCreateRequest(key=b"key")))
                await session.receive()
            with trio.fail_after(6 * ELECTION_SECONDS), pytest.raises(ApiError) as caught:
                await asking.receive()
            assert caught.value == ApiError.of(ErrorKind.NO_LEADER)
            with trio.move_on_after(60) as scope:
                await content.receive()
            assert scope.cancelled_caught


@pytest.mark.parametrize("asks", [True, False])
async def test_a_keep_alive_stream_on_an_isolated_member_fails_only_if_it_requires_a_leader(
    autojump_clock: MockClock, asks: bool
) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        await leader.client.call(m.LeaseGrantRequest(ID=7, TTL=1000))
        follower = cluster.others(leader)[0]
        stream = await cluster.network.host("client").dial(follower.client_url)
        connection = ClientConnection(stream, host="etcd")
        headers = [(b"Grpc-Metadata-hasleader", b"true")] if asks else []
        async with connection.stream("POST", "/v3/lease/keepalive", headers) as exchange:
            await exchange.send(b'{"ID":7}')
            assert (await exchange.receive_head())[0] == 200
            assert b'"TTL":"1000"' in await exchange.receive_some()
            await _isolated_follower(cluster)
            told = b""
            with trio.move_on_after(6 * ELECTION_SECONDS):
                told = await exchange.receive_some()
            assert (b"etcdserver: no leader" in told) is asks
        await connection.aclose()


async def test_an_observe_stream_that_requires_a_leader_fails_on_an_isolated_member(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        follower = await _isolated_follower(cluster)
        stream = await cluster.network.host("client").dial(follower.client_url)
        connection = ClientConnection(stream, host="etcd")
        headers = [(b"Grpc-Metadata-hasleader", b"true")]
        with trio.fail_after(6 * ELECTION_SECONDS):
            response = await connection.request("POST", "/v3/election/observe", headers, b'{"name":"bmFtZQ=="}')
        assert b"etcdserver: no leader" in response.body
        await connection.aclose()


async def test_the_client_fails_over_to_a_member_with_a_leader(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        follower = cluster.others(leader)[0]
        urls = [follower.client_url, leader.client_url]
        async with open_client(cluster.network, urls, Random(1)) as client, client.watch("key") as watch:
            await _isolated_follower(cluster)
            await leader.client.put("key", "value")
            with trio.fail_after(10 * ELECTION_SECONDS):
                event = await anext(watch)
            assert event.kv is not None
            assert event.kv.value == b"value"
