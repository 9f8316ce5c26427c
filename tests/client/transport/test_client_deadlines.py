"""The `timeout` of `connect`, what a timeout reports, and what the rest of the client learns from it."""

import math
from contextlib import asynccontextmanager

import pytest
import trio
from trio.testing import memory_stream_pair

from tests.client.fake_cluster import cluster_of
from tests.client.flavors import for_each_client
from tests.client.operation_cases import CALLS
from tests.harness.servers import free_ports
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code, ErrorKind
from trioetcd.client import DeadlineExceeded, LeaseLost, blocking, connect
from trioetcd.testing.server import MemoryServer
from trioetcd.testing.virtual import VirtualEtcd

WIRES = pytest.mark.parametrize("wire", ["grpc", "json"])
ENTRIES = {
    "lease": lambda client: client.lease(10),
    "lock": lambda client: client.lock("name"),
    "mirror": lambda client: client.mirror("k"),
    "register": lambda client: client.register("k"),
    "watch": lambda client: client.watch("k"),
    "work": lambda client: client.queue("q").work(),
}


# -- the default deadline


@pytest.mark.parametrize("fault", ["pause", "kill"])
async def test_the_default_deadline_ends_every_call_that_is_not_a_wait(autojump_clock, fault):
    async def enter(make):
        async with make(client):
            pass

    async with VirtualEtcd(1).running() as etcd, etcd.connect(timeout=2) as root, root.mirror("k") as mirror:
        client = root.namespace("app/").at(etcd.endpoints[0])
        await getattr(etcd, fault)(0)
        calls = CALLS | {name: lambda _, make=make: enter(make) for name, make in ENTRIES.items()}
        calls |= {"sync": lambda _: mirror.wait_synced(), "acquire": lambda client: client.lock("name").acquire()}
        await trio.sleep(20)  # a write on the old connection would fail when that breaks
        for name, call in calls.items():
            started_at = trio.current_time()
            with pytest.raises(DeadlineExceeded, match=f"no response within 2 s; {etcd.endpoints[0]}: "):
                await call(client)
            assert 1.99 < trio.current_time() - started_at < 2.51, name


async def test_the_default_deadline_does_not_end_a_wait(autojump_clock):
    async def wait(function, *args):
        await function(*args)
        finished.append(function)

    finished = []
    async with VirtualEtcd(1).running() as etcd, etcd.connect(timeout=1) as client:
        await client.put("k")
        async with client.watch("k") as watch, client.mirror("k") as mirror, trio.open_nursery() as nursery:
            async with client.lock("name"), client.barrier("barrier").hold():
                waits = [watch.__anext__, mirror.wait_changed, client.queue("q").get, client.barrier("barrier").wait]
                nursery.start_soon(wait, client.call, m.LockRequest(name=b"name"))
                for function in waits:
                    nursery.start_soon(wait, function)
                await trio.sleep(20)
                assert finished == []
            await client.put("k")
            await client.queue("q").put("item")
    assert len(finished) == 5


async def test_the_default_deadline_does_not_abandon_the_removal_of_an_item(autojump_clock):
    async with VirtualEtcd(1).running() as etcd, etcd.connect(timeout=1) as client:
        await client.queue("q").put("item")
        await etcd.slow_disk(0, 3)
        assert await client.queue("q").get() == b"item"


@for_each_client
async def test_the_default_deadline_names_each_endpoint_and_its_error(flavor):
    urls = [f"http://127.0.0.1:{port}" for port in free_ports(2)]
    async with flavor.connect(urls, timeout=3) as client:  # enough for a busy machine to try both
        with pytest.raises(DeadlineExceeded, match="no response within 3 s") as raised:
            await client.get("k")
    assert all(f"{url}: " in str(raised.value) for url in urls)


def test_within_replaces_the_default_deadline():
    with MemoryServer() as etcd, etcd.connect(timeout=1e-9) as client:
        with pytest.raises(DeadlineExceeded):
            client.get("k")
        with client.within(60).watch("k"), client.within(60).lock("name"):
            client.within(math.inf).put("k")


def test_within_names_the_endpoint_and_its_error(socket_folder):
    expected = r"no response within 2 s; unix://.*/missing: .*No such file"
    with blocking.connect(f"unix://{socket_folder}/missing") as client, pytest.raises(TimeoutError, match=expected):
        client.within(2).get("k")


@pytest.mark.parametrize("number", [0, -1, math.nan])
@pytest.mark.parametrize("name", ["timeout", "dial_seconds", "connections_max"])
async def test_a_limit_that_no_call_could_meet_is_refused(name, number):
    with pytest.raises(ValueError, match=f"{name} must be greater than 0"):
        async with connect("host", **{name: number}):
            pass


# -- leaving a frozen member


@asynccontextmanager
async def on_a_follower(wire):
    async with VirtualEtcd().running() as etcd:
        leader = await etcd.leader()
        own = (leader + 1) % 3
        async with etcd.connect(own, leader, transport=wire) as client:
            yield etcd, own, client


@WIRES
@pytest.mark.parametrize("fault", ["pause", "partition"])
@pytest.mark.parametrize("seconds", [0.2, 1])
async def test_watches_and_mirrors_leave_a_member_with_the_first_call_that_times_out(
    autojump_clock, wire, fault, seconds
):
    async with on_a_follower(wire) as (etcd, own, client), client.watch("k") as watch, client.mirror("k") as mirror:
        await getattr(etcd, fault)(own)
        with trio.move_on_after(seconds) as first:
            await client.get("k")
        assert first.cancelled_caught
        for value in (b"1", b"2"):
            with trio.fail_after(0.2):
                await client.put("k", value)
                await mirror.wait_synced()
                assert mirror["k"] == (await anext(watch)).value == value


@WIRES
async def test_a_pending_renewal_leaves_a_member_with_the_first_call_that_times_out(autojump_clock, wire):
    async with on_a_follower(wire) as (etcd, own, client), client.lease(60) as lease:
        await trio.sleep(19)
        await etcd.pause(own)
        await trio.sleep(2)
        with trio.move_on_after(1):
            await client.get("k")
        await trio.sleep(0.2)
        assert (await client.lease_time_to_live(lease)).TTL >= 59


async def test_timeouts_in_a_slow_cluster_do_not_keep_a_mirror_reloading(autojump_clock):
    async with on_a_follower("grpc") as (etcd, _, client), client.mirror("k") as mirror:
        for number in range(3):
            await etcd.slow_disk(number, 0.3)
        for _ in range(100):
            with trio.move_on_after(0.1):
                await client.put("other")
        assert mirror._loads <= 3


@pytest.mark.parametrize("is_first_call", [False, True])
@pytest.mark.parametrize("kind", [m.LockRequest, m.CampaignRequest])
async def test_giving_up_a_wait_for_another_client_keeps_the_connection(autojump_clock, kind, is_first_call):
    async def dial(endpoint):
        dials.append(endpoint)
        return await etcd.cluster.network.dial("client", endpoint.url)

    dials = []
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as holder, holder.lock("name"):
        lease = await holder.lease_grant(60)
        async with etcd.connect(open_stream=dial) as client:
            if not is_first_call:
                await client.get("k")
            with trio.move_on_after(2) as scope:
                await client.call(kind(name=b"name", lease=lease.ID))
            await client.get("k")
    assert (scope.cancelled_caught, len(dials)) == (True, 1)


async def test_giving_up_a_wait_at_a_frozen_member_moves_the_next_call(autojump_clock):
    async with on_a_follower("grpc") as (etcd, own, client):
        await client.get("k")
        await etcd.pause(own)
        with trio.move_on_after(2):
            await client.call(m.LockRequest(name=b"name"))
        with trio.fail_after(0.2):
            await client.get("k")


# -- slow members


@pytest.mark.parametrize("size", [1, 3])
async def test_a_lease_is_kept_while_each_renewal_takes_a_quarter_of_its_ttl(autojump_clock, monkeypatch, size):
    async def slow(channel, lease_id):
        response = await channel.call(m.LeaseKeepAliveRequest(ID=lease_id), m.LeaseKeepAliveResponse)
        await trio.sleep(2.5)
        return response

    monkeypatch.setattr("trioetcd.client.operations.lease.keep_alive", slow)
    async with VirtualEtcd(size).running() as etcd, etcd.connect() as client, client.lease(10) as lease:
        await trio.sleep(60)
        assert not lease.is_lost


async def test_a_lease_that_was_seen_as_lost_stays_lost(autojump_clock, monkeypatch):
    async def paused(channel, lease_id):
        """The process is paused just before the response is handled, and another thread then looks at the lease."""
        response = await channel.call(m.LeaseKeepAliveRequest(ID=lease_id), m.LeaseKeepAliveResponse)
        if not seen:
            autojump_clock.jump(7)
            seen.append(lease.is_lost)
        return response

    seen = []
    monkeypatch.setattr("trioetcd.client.operations.lease.keep_alive", paused)
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        with pytest.raises(LeaseLost):
            async with client.lease(10) as lease:
                await trio.sleep(11)
    assert seen == [True]


# -- restores


async def test_syncing_notices_a_restore_before_the_watch_does(autojump_clock):
    """The watch's connection goes nowhere, while new connections reach the restored cluster at the same address."""

    async def dial(_):
        return await serving.cluster.network.dial("client", serving.endpoints[0])

    async with VirtualEtcd(1).running() as old, VirtualEtcd(1).running() as restored:
        serving = old
        async with old.connect(transport="json", open_stream=dial) as client:
            for _ in range(3):
                await client.put("k", "old")
            async with client.mirror("k") as mirror:
                await old.pause(0)
                serving = restored
                await client.put("k", "restored")
                await mirror.wait_synced()
                assert mirror["k"] == b"restored"


@pytest.mark.parametrize(
    "error", [ApiError(Code.DEADLINE_EXCEEDED, "context deadline exceeded"), ApiError.of(ErrorKind.TIMEOUT)]
)
async def test_a_busy_caller_is_cancelled_even_if_the_servers_timeout_arrives_first(autojump_clock, transport, error):
    stalls = []

    async def time_out(call):
        await call.read(m.PutRequest)
        await trio.sleep(0.5)
        stalls.append(1)
        await call.refuse(error)

    def make_streams():
        ours, theirs = memory_stream_pair()
        receive_some = ours.receive_some

        async def receive_late(size=None):
            data = await receive_some(size)
            if stalls:
                autojump_clock.jump(stalls.pop())  # another task has kept the loop busy
            return data

        ours.receive_some = receive_late
        return ours, theirs

    async with cluster_of(time_out) as (client, cluster):
        cluster.make_streams = make_streams
        with trio.move_on_after(1) as scope:
            await client.put("k")
    assert scope.cancelled_caught


async def test_a_channel_with_a_given_token_keeps_the_timeout(autojump_clock):
    async with cluster_of(lambda call: call.wait_disconnect(), timeout=3) as (client, _):
        with trio.fail_after(4), pytest.raises(DeadlineExceeded, match="no response within 3 s"):
            await client._channel.with_token("token").call(m.RangeRequest(key=b"k"), m.RangeResponse)
