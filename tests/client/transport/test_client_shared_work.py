"""Logging in, detecting a frozen member and releasing a lease belong to the client, and outlive any deadline."""

from contextlib import suppress
from functools import partial

import pytest
import trio

from tests.client.fake_cluster import cluster_of
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.client import LeaseLost
from trioetcd.testing.virtual import VirtualEtcd

WIRES = pytest.mark.parametrize("wire", ["grpc", "json"])


async def repeat(call, *, deadline, pause=0.0, limit):
    """Repeat a call with a short deadline until it succeeds, and return its result."""
    with trio.fail_after(limit):
        while True:
            with trio.move_on_after(deadline):
                return await call()
            await trio.sleep(pause)


# -- logging in


@pytest.mark.usefixtures("transport")
@pytest.mark.parametrize(("check_seconds", "logins_max"), [(0.3, 1), (5, 3)])
async def test_calls_with_deadlines_shorter_than_a_password_check_get_a_token(
    autojump_clock, check_seconds, logins_max
):
    async def handle(call):
        if call.path == "/v3/auth/authenticate":
            logins.append(call.member)
            await trio.sleep(check_seconds)
            await call.answer(m.AuthenticateResponse(token="token"))
        else:
            await call.answer(m.RangeResponse())

    logins = []
    async with cluster_of(handle, credentials=("user", "password")) as (client, _):
        await repeat(partial(client.get, "k"), deadline=0.1, limit=check_seconds + 0.2)
    assert len(logins) == len(set(logins)) == logins_max


@pytest.mark.usefixtures("transport")
async def test_a_login_at_a_frozen_member_does_not_block_the_following_calls(autojump_clock):
    async def handle(call):
        if call.member == "one":
            await trio.sleep_forever()
        is_login = call.path == "/v3/auth/authenticate"
        await call.answer(m.AuthenticateResponse(token="token") if is_login else m.RangeResponse())

    async with cluster_of(handle, credentials=("user", "password")) as (client, _):
        await repeat(partial(client.get, "k"), deadline=2, limit=2.1)


async def test_a_login_at_a_frozen_member_does_not_block_the_renewals_of_a_lease(autojump_clock, transport):
    async def handle(call):
        if call.path == "/v3/auth/authenticate":
            if call.member == "one" and logins:
                await trio.sleep_forever()
            logins.append(call.member)
            await call.answer(m.AuthenticateResponse(token="token"))
        elif call.path == "/v3/lease/grant":
            await call.answer(m.LeaseGrantResponse(ID=1, TTL=9))
        elif call.path != "/v3/lease/keepalive":
            await call.answer(m.LeaseRevokeResponse())
        elif len(logins) == 1:
            await call.refuse(ApiError.of(ErrorKind.INVALID_AUTH_TOKEN))
        elif transport == "json":
            await call.respond(200, b'{"result":{"header":{},"ID":"1","TTL":"9"}}\n')
        else:
            await call.answer(m.LeaseKeepAliveResponse(ID=1, TTL=9))

    logins = []
    async with cluster_of(handle, credentials=("user", "password")) as (client, _), client.lease(9):
        await trio.sleep(20)
    assert logins == ["one", "two"]


# -- frozen members


@WIRES
async def test_a_watch_that_is_read_with_short_deadlines_leaves_a_frozen_member(autojump_clock, wire):
    async with VirtualEtcd().running() as etcd:
        leader = await etcd.leader()
        own = (leader + 1) % 3
        async with etcd.connect(own, leader, transport=wire) as client, client.watch("k") as watch:
            await etcd.pause(own)
            async with etcd.connect(leader) as writer:
                await writer.put("k", "v")
            assert (await repeat(partial(anext, watch), deadline=0.5, limit=20)).value == b"v"


@WIRES
async def test_calls_with_very_short_deadlines_leave_a_frozen_member(autojump_clock, wire):
    async with VirtualEtcd().running() as etcd:
        leader = await etcd.leader()
        own = (leader + 1) % 3
        async with etcd.connect(own, leader, transport=wire) as client:
            await client.get("k")
            await etcd.pause(own)
            await repeat(partial(client.get, "k"), deadline=0.015, pause=0.1, limit=1)


async def test_a_dead_connection_is_replaced_although_no_call_waits_for_long(autojump_clock):
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        await client.get("k")
        await etcd.pause(0)
        dials = etcd.cluster.network.dials
        with suppress(trio.TooSlowError):
            await repeat(partial(client.get, "k"), deadline=0.01, pause=0.7, limit=20)
        assert etcd.cluster.network.dials > dials


# -- releasing


@WIRES
@pytest.mark.parametrize("frozen", ["follower", "leader"])
@pytest.mark.parametrize("ending", ["release", "cancel", "close"])
async def test_a_lock_is_released_through_another_endpoint_if_its_member_is_frozen(
    autojump_clock, wire, frozen, ending
):
    async with VirtualEtcd().running() as etcd:
        own = (await etcd.leader() + (frozen == "follower")) % 3
        others = (own + 1) % 3, (own + 2) % 3
        async with etcd.connect(own, *others, transport=wire) as client:
            lock = client.lock("name", ttl=600)
            await lock.acquire()
            await etcd.pause(own)
            if ending == "close":
                await etcd.leader()  # closing does not outlast an election
            else:
                with trio.move_on_after(0.01 if ending == "cancel" else 10):
                    await lock.release()
                await trio.sleep(5)
                assert not await client.at(etcd.endpoints[others[0]]).lock("name").locked()
        async with etcd.connect(*others) as rival:
            assert await rival.lock("name").acquire(blocking=False)


async def test_a_lock_that_is_released_during_an_outage_is_free_soon_after_it(autojump_clock):
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        with trio.move_on_after(1):
            async with client.lock("name", ttl=600):
                await etcd.kill(0)
                deadline = trio.current_effective_deadline()
                await trio.sleep_forever()
        assert trio.current_time() - deadline == pytest.approx(0.5)
        await trio.sleep(30)
        await etcd.start(0)
        assert await client.lock("name").acquire(timeout=5)


async def test_a_lease_id_that_is_granted_again_is_not_revoked_in_the_background(autojump_clock):
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        async with client.lease(600, lease_id=7):
            await etcd.kill(0)
        await etcd.start(0)
        await client.lease_revoke(7)
        await client.lease_grant(600, lease_id=7)
        await trio.sleep(10)
        assert (await client.lease_time_to_live(7)).TTL > 0


# -- queues


@pytest.mark.parametrize("method", ["work", "claim"])
@pytest.mark.parametrize("fault", ["pause", "kill"])
async def test_an_idle_worker_outlasts_an_outage(autojump_clock, method, fault):
    async def work():
        async with getattr(client.queue("q"), method)(ttl=5) as item:
            items.append(getattr(item, "value", item))

    items = []
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(work)
            await trio.sleep(1)
            await getattr(etcd, fault)(0)
            await trio.sleep(60)  # also longer than `retry_seconds`
            await (etcd.resume if fault == "pause" else etcd.start)(0)
            await client.queue("q").put("item")
        assert (items, (await client.get("", prefix=True)).count) == ([b"item"], 0)


async def test_collisions_in_one_namespace_do_not_reorder_a_queue_of_the_same_name_in_another(autojump_clock):
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        busy, quiet = (client.namespace("tenants/").namespace(name).queue("q") for name in ("busy/", "quiet/"))
        items = [b"%d" % number for number in range(16)]
        for item in items:
            await busy.put(item)
            await quiet.put(item)
        async with trio.open_nursery() as nursery:
            for _ in range(8):
                nursery.start_soon(busy.get)
        assert [await quiet.get() for _ in items] == items


async def test_closing_the_client_waits_for_an_item_that_a_cancelled_get_puts_back(autojump_clock):
    async with VirtualEtcd(1).running() as etcd:
        async with etcd.connect() as client:
            await client.queue("q").put("item")
            await etcd.slow_disk(0, 0.8)
            with trio.move_on_after(0.1) as scope:
                await client.queue("q").get()
            assert scope.cancelled_caught
        await trio.sleep(5)
        async with etcd.connect() as client:
            assert [pair.value for pair in (await client.get("q/", prefix=True)).kvs] == [b"item"]


async def test_an_item_is_put_back_even_if_a_producer_has_reused_its_key(autojump_clock):
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client, client.watch("q/", prefix=True) as watch:
        queue = client.queue("q")
        await queue.put("first")
        key = (await anext(watch)).key
        await etcd.slow_disk(0, 2)
        with trio.move_on_after(0.1) as scope:
            await queue.get()
        assert scope.cancelled_caught
        assert await client.put_if_absent(key, "second")
        with trio.fail_after(60):
            assert [await queue.get(), await queue.get()] == [b"second", b"first"]


async def test_the_size_of_a_queue_counts_exactly_the_items_that_a_consumer_could_get(autojump_clock):
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        queue = client.queue("app/q")
        assert await queue.qsize() == 0
        await client.put("app/q/1767225600000000000", "from the Go client")
        await client.put("app/q/config")
        await client.queue("app/q/failed").put("nested")
        for item in "abc":
            await queue.put(item)
        async with client.lock("app/q"):
            assert await queue.qsize() == 4
            async with queue.claim(), queue.work():
                assert await queue.qsize() == 2
        with suppress(LeaseLost):
            async with queue.work():
                await client.delete("app/q/0", prefix=True)
                await queue.put("d")
                sizes = [await queue.qsize()]
        assert sizes == [1]
