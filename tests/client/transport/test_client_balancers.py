"""One endpoint may stand for several members: a TCP balancer, or a name with several addresses."""

import itertools
import socket
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial

import pytest
import trio
from trio.testing import memory_stream_pair

from tests.client import fake_cluster
from tests.client.fake_cluster import Call, FakeCluster, cluster_of
from tests.net.sockets.name_server import NameServer, route_to_loopback
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.client import EtcdError, ProtocolError, Unavailable, connect
from trioetcd.client.blocks import background
from trioetcd.client.operations.lease import keep_existing
from trioetcd.client.transport import NoGrpc
from trioetcd.net.sockets.resolver import addresses_of
from trioetcd.net.tls.reasons import TlsFailure
from trioetcd.testing.virtual import VirtualEtcd


@pytest.mark.parametrize("seconds", [0.2, 2, 100])
async def test_writes_get_past_a_member_that_has_lost_its_peers(autojump_clock, transport, seconds):
    async with VirtualEtcd().running() as etcd:
        first = (await etcd.leader() + 1) % 3
        members = itertools.cycle(etcd.endpoints[first:] + etcd.endpoints[:first])

        async def balance(_):
            return await etcd.cluster.network.dial("client", next(members))

        async with connect("balancer:2379", open_stream=balance, transport=transport) as client:
            await client.put("k")
            await etcd.partition(first)
            response = None
            with trio.fail_after(10):
                while response is None:
                    with trio.move_on_after(seconds), suppress(EtcdError):
                        response = await client.put("k")


@pytest.mark.parametrize("auth", [False, True])
@pytest.mark.parametrize("fault", ["pause", "partition"])
async def test_a_lease_and_a_watch_leave_a_failed_member_with_the_calls(autojump_clock, transport, fault, auth):
    async def balance(_):
        return await etcd.cluster.network.dial("client", etcd.endpoints[chosen])

    async with VirtualEtcd(auth=auth).running() as etcd:
        leader = await etcd.leader()
        chosen = first = (leader + 1) % 3
        async with (
            connect("balancer:2379", open_stream=balance, transport=transport, credentials=etcd.credentials) as client,
            client.lease(10),
            client.watch("k") as watch,
        ):
            await client.get("k")
            await getattr(etcd, fault)(first)
            chosen = leader
            with trio.move_on_after(1):
                await client.get("k")
            with trio.fail_after(0.5):
                await client.put("k", "v")
                assert (await anext(watch)).value == b"v"
            await trio.sleep(15)


async def answer_by_key(call: Call) -> None:
    if call.path == "/v3/watch":
        await call.begin()
        await call.tell(m.WatchResponse(header=m.ResponseHeader(revision=1), created=True))
        await call.wait_disconnect()
        return
    if call.path == "/v3/cluster/member/list":
        await call.answer(m.MemberListResponse(header=m.ResponseHeader(member_id=1)))
        return
    key = (await call.read(m.PutRequest)).key
    await trio.sleep({b"slow": 3, b"endless": 3600}.get(key, 0.01))
    await (call.refuse(ApiError.of(ErrorKind.TIMEOUT)) if key == b"fails" else call.answer(m.PutResponse()))


def answer_as_new_members(*, first_probe_fails=False):
    """Return a handler that responds to each probe as another member, like a balancer in front of many."""
    member_ids = itertools.count(1)

    async def handle(call):
        if call.path != "/v3/cluster/member/list":
            await answer_by_key(call)
        elif (member_id := next(member_ids)) == 1 and first_probe_fails:
            await call.refuse(ApiError.of(ErrorKind.NO_LEADER))
        else:
            await call.answer(m.MemberListResponse(header=m.ResponseHeader(member_id=member_id)))

    return handle


@pytest.mark.parametrize("transport", ["grpc"], indirect=True)
async def test_a_replaced_connection_finishes_its_calls_and_then_closes(autojump_clock, transport):
    async with cluster_of(answer_as_new_members(first_probe_fails=True)) as (root, cluster):
        client = root.at("one:2379")
        async with trio.open_nursery() as watching, client.watch("k") as watch, trio.open_nursery() as nursery:
            watching.start_soon(anext, watch, None)
            nursery.start_soon(client.put, "slow")
            with pytest.raises(Unavailable):
                await client.put("fails")
            await client.put("k")
            assert (len(cluster.dials), cluster.closed) == (2, 0)
            await trio.sleep(4)
            assert (len(cluster.dials), cluster.closed) == (2, 1)


@pytest.mark.parametrize("transport", ["grpc"], indirect=True)
async def test_long_calls_keep_a_limited_number_of_replaced_connections_open(autojump_clock, transport):
    async with cluster_of(answer_as_new_members()) as (root, cluster), background() as calls:
        client = root.at("one:2379")
        for _ in range(12):
            calls.start_soon(client.put, "endless")
            with pytest.raises(Unavailable):
                await client.put("fails")
            await trio.sleep(17)
        assert (len(cluster.dials), cluster.closed) == (12, 3)  # the last trial has no call to start it


@pytest.mark.parametrize("transport", ["grpc"], indirect=True)
async def test_an_overloaded_member_that_serves_other_calls_gets_few_new_connections(autojump_clock, transport):
    async def handle(call):
        await trio.sleep(4)
        await answer_by_key(call)

    async with cluster_of(handle) as (root, cluster), background() as calls:
        client = root.at("one:2379")
        for _ in range(120):
            calls.start_soon(client.call, m.MemberListRequest())
            with trio.move_on_after(1):
                await client.call(m.MemberListRequest())
    assert len(cluster.dials) <= 15


@pytest.mark.parametrize("transport", ["grpc"], indirect=True)
@pytest.mark.parametrize("has_watch", [False, True])
@pytest.mark.parametrize("seconds", [0.1, 1.5, 3.5])  # with the last, a probe takes just over `dial_seconds`
async def test_writes_recover_if_a_deadline_is_too_short_for_a_probe_and_a_write(
    autojump_clock, transport, has_watch, seconds
):
    async def handle(call):
        await trio.sleep(0.6 * seconds)
        await answer_by_key(call)

    async with cluster_of(handle) as (root, _), AsyncExitStack() as stack:
        client = root.at("one:2379")
        if has_watch:
            await stack.enter_async_context(client.watch("k"))
        with trio.move_on_after(2):
            await client.put("endless")
        with trio.move_on_after(seconds):
            await client.put("k")  # it waits for the probe
        for _ in range(3):
            with trio.fail_after(seconds):
                await client.put("k")


@pytest.mark.parametrize("transport", ["grpc"], indirect=True)
@pytest.mark.parametrize("seconds", [1, 2])
async def test_reads_that_keep_timing_out_do_not_starve_writes_on_a_slow_link(autojump_clock, transport, seconds):
    async def handle(call):
        await trio.sleep(0.6 * seconds)
        await (call.wait_disconnect() if call.path == "/v3/kv/range" else answer_by_key(call))

    async def keep_reading():
        while True:
            with trio.move_on_after(seconds / 2):
                await client.get("k")

    async with cluster_of(handle) as (root, _), background() as nursery:
        client, written = root.at("one:2379"), 0
        nursery.start_soon(keep_reading)
        for _ in range(30):
            with trio.move_on_after(seconds):
                await client.put("k")
                written += 1
        assert written >= 15


@pytest.mark.parametrize("transport", ["grpc"], indirect=True)
async def test_few_renewals_are_pending_at_a_member_that_responds_only_to_pings(autojump_clock, transport):
    async def hold(call):
        if call.path == "/v3/lease/keepalive":
            held.add(call)
            await call.wait_disconnect()
            held.remove(call)
        else:
            await answer_by_key(call)

    held = set()
    async with cluster_of(hold) as (client, _), background() as nursery:
        nursery.start_soon(keep_existing, client._channel, 1, print)
        await trio.sleep(600)
        assert len(held) == 8


async def test_constant_failures_replace_connections_ever_more_rarely(autojump_clock, transport):
    async with cluster_of(answer_by_key) as (client, cluster):
        while trio.current_time() < 60:
            with pytest.raises(Unavailable):
                await client.at("one:2379").put("fails")
            await trio.sleep(0.2)
    assert 4 < len(cluster.dials) < 10


@pytest.mark.parametrize("transport", ["grpc"], indirect=True)
@pytest.mark.parametrize("first", ["slow", "fails"])
async def test_a_connection_that_responds_is_used_again_if_its_replacement_times_out(autojump_clock, transport, first):
    """An overloaded member, or a congested link, can take longer than `dial_seconds` for a handshake."""

    async def dial(endpoint):
        await trio.sleep(3 if cluster.dials else 0)
        return await cluster.open_stream(endpoint)

    async with trio.open_nursery() as nursery:
        cluster = FakeCluster(answer_by_key, nursery)
        async with connect("one:2379", open_stream=dial, transport=transport) as client:
            for _ in range(3):
                with trio.move_on_after(1.5), suppress(Unavailable):
                    await client.put(first)
                await client.put("k")
                await trio.sleep(20)
            assert (len(cluster.dials), cluster.closed) == (1, 0)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("status", [403, 404])
async def test_a_watch_follows_the_calls_if_a_proxy_does_not_forward_the_member_list(autojump_clock, transport, status):
    async def handle(call):
        if call.path == "/v3/cluster/member/list":
            await call.read(m.MemberListRequest)
            await call.respond(status, b"no such route")
        elif call.path == "/v3/kv/range":
            await call.read(m.RangeRequest)
            await (call.wait_disconnect() if call.member == "one" else call.answer(m.RangeResponse()))
        else:
            watched.append(call.member)
            await answer_by_key(call)

    watched = []
    choice = "auto" if transport == "grpc" else transport
    async with cluster_of(handle, transport=choice) as (client, cluster), client.watch("k") as watch:
        with trio.move_on_after(1.5):
            await client.get("k")
        with trio.move_on_after(4):
            await anext(watch)
        assert watched == ["one", "two"]
        assert len(cluster.dials) <= 4


@pytest.mark.parametrize("transport", ["grpc"], indirect=True)
async def test_a_silent_connection_is_not_left_for_one_that_a_proxy_forbids(autojump_clock, transport):
    async def pause(call):
        await trio.sleep_until(6)
        await answer_by_key(call)

    async def dial(endpoint):
        return await (forbidding if cluster.dials else cluster).open_stream(endpoint)

    async with background() as nursery:
        cluster, forbidding = FakeCluster(pause, nursery), FakeCluster(lambda call: call.respond(403, b""), nursery)
        async with connect("one:2379", open_stream=dial, transport=transport) as client:
            with trio.move_on_after(1.5):
                await client.put("k")
            await client.put("k")
    assert forbidding.dials


@pytest.mark.parametrize("transport", ["grpc"], indirect=True)
async def test_a_waiting_write_starts_another_trial_if_the_probe_is_lost(autojump_clock, transport):
    async def handle(call):
        await (call.wait_disconnect() if trio.current_time() < 8 else answer_by_key(call))

    async with cluster_of(handle, dial_seconds=60) as (root, cluster):
        client = root.at("one:2379")
        with trio.move_on_after(1.5):
            await client.put("k")
        cluster.down = {"one"}
        with trio.fail_after(15):
            await client.put("k")


@asynccontextmanager
async def client_that_cannot_dial_again(cause):
    async def dial(endpoint):
        if cluster.dials and cause == "dns":
            await addresses_of(endpoint.host)
        elif cluster.dials:
            await trio.sleep_forever()
        return await cluster.open_stream(endpoint)

    NameServer({})
    async with trio.open_nursery() as nursery:
        cluster = FakeCluster(answer_by_key, nursery)
        async with connect("one:2379", open_stream=dial, transport="grpc") as client:
            yield client
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("transport", ["grpc"], indirect=True)
@pytest.mark.parametrize("first", ["slow", "fails"])
@pytest.mark.parametrize("cause", ["dns", "timeout"])
async def test_calls_soon_return_to_the_old_connection_if_no_other_opens(autojump_clock, transport, first, cause):
    """Renewals wait too, so a longer pause would cost locks."""
    async with client_that_cannot_dial_again(cause) as client:
        with trio.move_on_after(1.5), suppress(Unavailable):
            await client.put(first)
        with trio.fail_after(0.1):
            await client.put("k")


@pytest.mark.parametrize("transport", ["grpc"], indirect=True)
@pytest.mark.parametrize("cause", ["dns", "timeout"])
async def test_a_replacement_that_was_given_up_is_not_blamed_for_a_later_error(autojump_clock, transport, cause):
    async def put_until_closed():
        with pytest.raises(EtcdError, match="this client was closed"):
            await client.put("slow")

    async with trio.open_nursery() as calls, client_that_cannot_dial_again(cause) as client:
        with pytest.raises(Unavailable):
            await client.put("fails")
        await client.put("k")
        calls.start_soon(put_until_closed)
        await trio.sleep(1)


@pytest.mark.parametrize("transport", ["grpc"], indirect=True)
@pytest.mark.parametrize("choice", ["auto", "grpc"])
@pytest.mark.parametrize("first", ["slow", "fails"])
@pytest.mark.parametrize("cause", ["dns", "refusal", "reset", "certificate", "alpn", "other", "hang-up", "http/1.1"])
async def test_no_call_fails_or_waits_because_a_replacement_is_rejected(
    autojump_clock, transport, choice, first, cause
):
    """Open connections outlive a certificate, and a balancer that accepts no more. Renewals depend on them."""
    errors = {
        "dns": socket.gaierror(),
        "refusal": ConnectionRefusedError(),
        "reset": ConnectionResetError(),
        "certificate": TlsFailure("not signed by a trusted CA"),
        "alpn": NoGrpc("no application protocol"),
        "other": ValueError("raised by the caller's function"),
    }
    rejected = []

    async def dial(endpoint):
        if not cluster.dials:
            ours = await cluster.open_stream(endpoint)
        elif cause in errors:
            raise errors[cause]
        else:
            ours, theirs = memory_stream_pair()
            rejected.append(theirs)
            await theirs.send_eof()  # as after the alert with which TLS 1.3 rejects a client's certificate
        ours.protocol = "http/1.1" if rejected and cause == "http/1.1" else "h2"
        return ours

    async with trio.open_nursery() as nursery:
        cluster = FakeCluster(answer_by_key, nursery)
        async with connect("https://one:2379", open_stream=dial, transport=choice, retry_seconds=0) as client:
            for _ in range(3):
                with trio.move_on_after(1.5), suppress(Unavailable):
                    await client.put(first)
                with trio.fail_after(0.1):
                    await client.put("k")
                await trio.sleep(2)
            assert cluster.closed == 0
            with trio.fail_after(1):
                for theirs in rejected:  # the client has closed each of them
                    async for _ in theirs:
                        pass
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def client_with_a_pool(choice, handle=answer_by_key):
    """Yield a JSON client with four idle connections, and its cluster. `cluster.rejection` fails later dials."""

    async def dial(endpoint):
        if cluster.rejection is not None:
            raise cluster.rejection
        ours = await cluster.open_stream(endpoint)
        ours.protocol = "http/1.1"
        return ours

    async with trio.open_nursery() as nursery:
        cluster = FakeCluster(handle, nursery)
        cluster.rejection = None
        async with connect("https://one:2379", open_stream=dial, transport=choice, retry_seconds=0) as client:
            async with trio.open_nursery() as calls:
                for _ in range(4):
                    calls.start_soon(client.put, "k")
            yield client, cluster
        nursery.cancel_scope.cancel()


async def hang_up(stream):
    await stream.send_eof()
    async for _ in stream:
        pass


@pytest.mark.parametrize("transport", ["json"], indirect=True)
@pytest.mark.parametrize("choice", ["auto", "json"])
@pytest.mark.parametrize("first", ["slow", "fails"])
@pytest.mark.parametrize("cause", ["dns", "refusal", "reset", "certificate", "hang-up", "timeout"])
async def test_calls_return_to_the_pool_if_no_other_connection_opens(autojump_clock, transport, choice, first, cause):
    async with client_with_a_pool(choice) as (client, cluster):
        cluster.rejection = {
            "dns": socket.gaierror(),
            "refusal": ConnectionRefusedError(),
            "reset": ConnectionResetError(),
            "certificate": TlsFailure("not signed by a trusted CA"),
        }.get(cause)
        cluster.mute = {"one"} if cause == "timeout" else set()
        cluster._serve = lambda _, stream: hang_up(stream)
        for _ in range(3):
            with trio.move_on_after(1.5), suppress(Unavailable):
                await client.put(first)
            with trio.fail_after(0.1):
                await client.put("k")
            with trio.fail_after(0.1):
                await client.put("k")
            await trio.sleep(5)


@pytest.mark.parametrize("transport", ["json"], indirect=True)
async def test_the_pool_is_closed_once_a_new_connection_wins(autojump_clock, transport):
    async with client_with_a_pool("json", answer_as_new_members(first_probe_fails=True)) as (client, cluster):
        with pytest.raises(Unavailable):
            await client.put("fails")
        await client.put("k")
        assert (len(cluster.dials), cluster.closed) == (5, 4)  # idle connections count against a member's limit


@pytest.mark.parametrize("transport", ["json"], indirect=True)
async def test_no_write_is_sent_on_the_pool_of_a_frozen_server(autojump_clock, transport):
    async with client_with_a_pool("json") as (client, cluster):
        cluster.silent.add("one")
        with trio.move_on_after(1.5):
            await client.put("k")
        for seconds in (8.5, 6.5, 6.5):  # each call dials three times, and the pool is probed only once
            with trio.fail_after(seconds), pytest.raises(Unavailable, match="accepts connections but does not respond"):
                await client.put("k")


async def test_the_client_leaves_a_frozen_first_address(transport, monkeypatch):
    async def serve(stream):
        await cluster._serve("healthy", stream)

    with socket.create_server(("127.0.0.1", 0)) as frozen:  # the kernel accepts connections, but nobody reads them
        port = frozen.getsockname()[1]
        NameServer({"members.test": ["127.0.0.2", "127.0.0.3"]})
        async with trio.open_nursery() as nursery:
            cluster = FakeCluster(answer_by_key, nursery)
            (healthy,) = await nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
            route_to_loopback(monkeypatch, {"127.0.0.2": port, "127.0.0.3": healthy.socket.getsockname()[1]})
            async with connect(f"members.test:{port}", transport=transport, dial_seconds=0.3) as client:
                await client.put("k")
            nursery.cancel_scope.cancel()


@pytest.mark.parametrize("transport", ["json"], indirect=True)
@pytest.mark.parametrize("is_watch", [False, True])
async def test_the_client_returns_to_grpc_if_the_endpoint_has_no_gateway(
    autojump_clock, transport, monkeypatch, is_watch
):
    """A balancer closes the connections that it gives to a dead member, as does a server without gRPC."""

    async def serve(call):
        await (call.respond(404, b"Not Found") if isinstance(call, Call) else answer_by_key(call))

    async def balance(endpoint):
        if not dead:
            return await cluster.open_stream(endpoint)
        ours, theirs = dead.pop()
        await theirs.aclose()
        return ours

    async def use():
        if is_watch:
            async with client.watch("k"):
                return
        await client.put("k")

    dead = [memory_stream_pair()]
    async with trio.open_nursery() as nursery:
        cluster = FakeCluster(serve, nursery)
        async with connect("balancer:2379", open_stream=balance, transport="auto") as client:
            with pytest.raises(ProtocolError, match="HTTP 404"):
                await use()
            monkeypatch.setattr(fake_cluster, "TRANSPORT", "grpc")  # the fake speaks one protocol at a time
            await use()
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("transport", ["grpc"], indirect=True)
@pytest.mark.parametrize("is_frozen", [False, True])
async def test_defragmentation_waits_only_briefly_for_a_probe(autojump_clock, transport, is_frozen):
    """It needs no quorum, which a probe does. But it must not stay on a connection that a new one can replace."""

    async def balance(_):
        return await etcd.cluster.network.dial("client", etcd.endpoints[chosen])

    async with VirtualEtcd().running() as etcd:
        leader = await etcd.leader()
        chosen = first = (leader + 1) % 3
        async with connect("balancer:2379", open_stream=balance, transport=transport) as client:
            await client.put("k")
            await (etcd.pause if is_frozen else etcd.partition)(first)
            chosen = leader if is_frozen else first
            with trio.move_on_after(1):
                await client.get("k")
            with trio.fail_after(1):
                await client.call(m.DefragmentRequest())


@pytest.mark.parametrize("transport", ["grpc"], indirect=True)
@pytest.mark.parametrize("fault", ["pause", "partition"])
@pytest.mark.parametrize("has_quorum", [False, True])
async def test_a_snapshot_comes_from_a_suspected_member_only_if_no_other_passes(
    autojump_clock, transport, fault, has_quorum
):
    """A member that is cut off serves a snapshot without the latest writes."""

    async def balance(_):
        await trio.sleep(0.8)  # a distant cluster
        return await etcd.cluster.network.dial("client", etcd.endpoints[chosen])

    async with VirtualEtcd().running() as etcd:
        leader = await etcd.leader()
        chosen = first = (leader + 1) % 3
        async with connect("balancer:2379", open_stream=balance, transport=transport) as client:
            await client.put("k", "earlier value")
            if has_quorum:
                await getattr(etcd, fault)(first)
                chosen = leader
                async with etcd.connect(leader) as other:
                    await other.put("k", "latest value")
            else:
                for member in {0, 1, 2} - {first}:
                    await getattr(etcd, fault)(member)
            with trio.move_on_after(1):
                await client.get("k")
            with trio.fail_after(3):
                async with client.snapshot() as snapshot:
                    data = b"".join([chunk async for chunk in snapshot])
            assert (b"latest value" if has_quorum else b"earlier value") in data


@pytest.mark.parametrize("transport", ["grpc"], indirect=True)
async def test_the_timeout_of_a_write_that_has_skipped_the_probe_makes_the_next_one_wait(autojump_clock, transport):
    async def handle(call):
        paths.append(call.path)
        if is_frozen:
            await call.wait_disconnect()
        await trio.sleep(2.05 if call.path == "/v3/cluster/member/list" else 0)
        await answer_by_key(call)

    async def give_up(seconds):
        with trio.move_on_after(seconds):
            await client.put("endless")

    paths, is_frozen = [], False
    async with cluster_of(handle) as (root, _):
        client = root.at("one:2379")
        await give_up(1)
        await give_up(3.2)  # it is refused once, and then waits again
        await give_up(1)  # it does not wait
        paths, is_frozen = [], True
        await give_up(1)
        assert "/v3/kv/put" not in paths


@pytest.mark.parametrize("transport", ["grpc"], indirect=True)
async def test_a_read_that_starts_after_a_verdict_and_stalls_makes_writes_wait(autojump_clock, transport):
    async def handle(call):
        paths.append(call.path)
        if is_frozen:
            await call.wait_disconnect()
        await trio.sleep(2.05 if call.path == "/v3/cluster/member/list" else 0)
        await answer_by_key(call)

    paths, is_frozen = [], False
    async with cluster_of(handle) as (root, _):
        client = root.at("one:2379")
        with trio.move_on_after(1):
            await client.put("endless")
        await client.put("k")  # it is refused once, just before the probe passes
        await trio.sleep(0.1)
        paths, is_frozen = [], True
        for call in (client.get, client.put):
            with trio.move_on_after(1.1):
                await call("k")
        assert "/v3/kv/put" not in paths
