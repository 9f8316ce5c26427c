"""The gRPC proxy in front of etcd's own proxy, which responds to a stream's requests in any order."""

import math
import sys
from contextlib import asynccontextmanager
from copy import copy
from random import Random

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from tests.harness.proxies import proxy_for
from tests.harness.servers import command_of, lone_member, running
from tests.tools.proxy.rig import create, drain, proxied, raw_client
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code
from trioetcd.client.blocks import background
from trioetcd.client.errors import error_of
from trioetcd.frontend.keep_alive_call import renew_once
from trioetcd.node.calls import ANYONE
from trioetcd.node.methods import Batched, Blocked
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.tools.proxy.keep_alives import KeepAlives
from trioetcd.tools.proxy.watches import Watches

KEYS = [b"%d" % number for number in range(8)]


class UnorderedUpstream:
    """An `Upstream` and its only stream. Each response has a random delay, and each watch gets one event."""

    urls = ("upstream",)
    namespace = None
    last_size = 0
    has_buffered = False

    def __init__(self):
        self.random = Random(0)
        self.is_member = False  # a member keeps the order, and accepts watch IDs
        self.responses_max = math.inf
        self.watched = []

    def observe(self, header):
        pass

    async def with_failover(self, send, *_):
        return await send()

    async def call(self, rpc, request, context):
        return m.LeaseKeepAliveResponse(ID=request.ID, TTL=request.ID)

    def open_watch(self, url, context):
        return self.open_stream(None, m.WatchRequest(), context)

    @asynccontextmanager
    async def open_stream(self, rpc, first, context):
        self.outgoing, self._incoming = trio.open_memory_channel(math.inf)
        self.watched, self._responses = [], 0
        async with background() as self._tasks:
            self.send(first)
            yield self

    def send(self, request):
        if isinstance(request, m.LeaseKeepAliveRequest):
            self._respond(m.LeaseKeepAliveResponse(ID=request.ID, TTL=request.ID))
        elif (watch := request.create_request) is not None:
            watch_id = (self.is_member and watch.watch_id) or len(self.watched)
            self.watched.append(watch.key)
            revision = watch.start_revision or 2
            event = m.Event(kv=m.KeyValue(key=watch.key, version=1, mod_revision=revision))
            self._respond(
                m.WatchResponse(m.ResponseHeader(revision=revision - 1), watch_id=watch_id, created=True),
                m.WatchResponse(m.ResponseHeader(revision=revision), watch_id=watch_id, events=[event]),
            )

    def _respond(self, *responses):
        async def deliver(seconds):
            await trio.sleep(seconds)
            for response in responses:
                self.outgoing.send_nowait(response)

        self._tasks.start_soon(deliver, len(self.watched) / 1000 if self.is_member else self.random.uniform(0.01, 0.05))

    async def receive(self):
        self._responses += 1
        response = await self._incoming.receive() if self._responses <= self.responses_max else None
        if isinstance(response, Code):
            raise error_of(response, "the stream failed")
        return response


@pytest.fixture
def upstream():
    return UnorderedUpstream()


@pytest.fixture
async def watches(upstream, nursery):
    return Watches(upstream=upstream, nursery=nursery, fragment_bytes_max=1 << 20)


async def keys_by_watch(session):
    responses = [one.delivery.response(one.header) for one in await drain(session, 5)]
    return {one.watch_id: event.kv.key for one in responses for event in one.events}


@pytest.mark.parametrize("starts_at_member", [False, True])
async def test_watches_get_their_own_events_when_created_and_resumed(
    autojump_clock, upstream, watches, starts_at_member
):
    upstream.is_member = starts_at_member
    async with watches.open(ANYONE) as session:
        for key in KEYS:
            session.handle(create(key))
        assert await keys_by_watch(session) == dict(enumerate(KEYS))
        upstream.is_member = False
        upstream.outgoing.send_nowait(Code.UNAVAILABLE)
        assert await keys_by_watch(session) == dict(enumerate(KEYS))


async def test_the_unsent_watches_of_a_departed_client_delay_no_others(autojump_clock, upstream, watches):
    async with watches.open(ANYONE) as session:
        async with watches.open(ANYONE) as departing:
            for key in KEYS:
                departing.handle(create(key))
            await wait_all_tasks_blocked()
        session.handle(create(b"last"))
        assert await keys_by_watch(session) == {0: b"last"}
        assert upstream.watched == [KEYS[0], b"last"]


async def test_an_unsent_watch_is_not_blamed_for_a_request_that_was_too_large(autojump_clock, upstream, watches):
    async with watches.open(ANYONE) as sent, watches.open(ANYONE) as unsent:
        sent.handle(create(b"a"))
        unsent.handle(create(b"longer"))
        await wait_all_tasks_blocked()
        upstream.outgoing.send_nowait(Code.RESOURCE_EXHAUSTED)
        assert await keys_by_watch(unsent) == {0: b"longer"}
        with pytest.raises(ApiError, match="the stream failed"):
            await sent.receive()


async def test_a_confirmation_without_a_request_is_ignored(autojump_clock, upstream, watches):
    async with watches.open(ANYONE) as session:
        await wait_all_tasks_blocked()
        upstream.outgoing.send_nowait(m.WatchResponse(watch_id=9, created=True))
        await wait_all_tasks_blocked()
        session.handle(create())
        assert await keys_by_watch(session) == {0: b"a"}


async def test_a_member_still_creates_many_watches_in_a_few_round_trips(autojump_clock):
    async with MemoryCluster(1) as cluster, proxied(cluster, rtt=0.1) as proxy, proxy.stream(create()) as stream:
        for number in range(50):
            stream.send(create(b"%d" % number))
        assert [one.created for one in await drain(stream, 1)] == [True] * 51


@pytest.mark.parametrize("responses_per_stream", [3, math.inf])
async def test_each_renewal_gets_the_response_for_its_own_lease(
    autojump_clock, upstream, nursery, responses_per_stream
):
    async def renew(*leases):
        results = await keep_alives.serve([m.LeaseKeepAliveRequest(ID=one) for one in leases], ANYONE)
        retry = Batched.of(keep_alives.serve)
        responses = [
            await renew_once(retry, one.request, ANYONE) if isinstance(one, Blocked) else one for one in results
        ]
        assert [(one.ID, one.TTL) for one in responses] == [(one, one) for one in leases]

    upstream.responses_max = responses_per_stream
    upstream.open_stream = lambda *arguments: UnorderedUpstream.open_stream(copy(upstream), *arguments)  # they overlap
    keep_alives = KeepAlives(upstream=upstream, nursery=nursery)
    async with trio.open_nursery() as clients:
        clients.start_soon(renew, *range(10))
        await wait_all_tasks_blocked()
        for lease in range(10):  # these clients share the next stream
            clients.start_soon(renew, lease)


async def watch_keys(client, numbers):
    keys = [b"%d" % number for number in numbers]
    async with client.stream(create(keys[0])) as stream:
        for key in keys[1:]:
            stream.send(create(key))
        expected = {(await stream.receive()).watch_id: key for key in keys}
        await client.call(m.TxnRequest(success=[m.RequestOp(request_put=m.PutRequest(key=key)) for key in keys]))
        responses = [await stream.receive() for _ in keys]
        assert {one.watch_id: event.kv.key for one in responses for event in one.events} == expected


async def renew_leases(client, numbers):
    leases = [(await client.call(m.LeaseGrantRequest(ID=number, TTL=600))).ID for number in numbers[:10]]
    async with client.stream(m.LeaseKeepAliveRequest(ID=leases[0])) as stream:
        for lease in leases[1:]:
            stream.send(m.LeaseKeepAliveRequest(ID=lease))
        assert sorted([(await stream.receive()).ID for _ in leases]) == sorted(leases)


@pytest.mark.process
async def test_eight_clients_get_their_own_responses_through_the_real_proxy_of_etcd(tmp_path):
    member = lone_member("trioetcd", tmp_path)
    theirs = proxy_for(member, command_of("newest-etcd"), "theirs")
    ours = proxy_for(theirs, [sys.executable, "-m", "trioetcd"], "ours")
    numbers = Random(0).sample(range(1, 10_000), 480)
    with running(member), running(theirs), running(ours), trio.fail_after(120):
        async with raw_client(await trio.open_tcp_stream(*ours.address)) as client:
            for use in (renew_leases, watch_keys):
                async with trio.open_nursery() as nursery:
                    for first in range(8):
                        nursery.start_soon(use, client, numbers[first::8])
