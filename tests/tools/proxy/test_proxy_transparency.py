"""Clients of the gRPC proxy see what they would see if they were connected to a member."""

from random import Random
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from tests.client import fake_cluster
from tests.client.fake_grpc import GrpcCall
from tests.node.auth.auth_calls import ask, log_in, set_up
from tests.tools.proxy.rig import PROGRESS, PROXY_URL, RawClient, create, drain, proxied, values, watchers
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError
from trioetcd.client import EtcdError
from trioetcd.client.blocks import background
from trioetcd.client.client import open_channel
from trioetcd.frontend.keep_alive_call import renew_once
from trioetcd.net.http11 import ClientConnection, Response
from trioetcd.node.calls import CallContext
from trioetcd.node.methods import Batched
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.tools.proxy.broadcasts import Broadcaster
from trioetcd.tools.proxy.keep_alives import KeepAlives
from trioetcd.tools.proxy.upstream import Upstream

NO_LEADER = "^etcdserver: no leader$"


async def http(cluster: MemoryCluster, *request: object) -> Response:
    connection = ClientConnection(await cluster.network.host("client").dial(PROXY_URL), host="proxy")
    try:
        return await connection.request(*request)
    finally:
        await connection.aclose()


@pytest.mark.parametrize(
    "change",
    [None, m.AuthUserDeleteRequest(name="alice"), m.AuthUserRevokeRoleRequest(name="alice", role="r")],
    ids=["enable auth", "delete user", "revoke role"],
)
async def test_watch_coalescing_does_not_bypass_permission_checks(autojump_clock: MockClock, change: object) -> None:
    async with MemoryCluster(1, bcrypt_cost=4) as cluster, proxied(cluster) as proxy:
        [member], token = cluster.members, None
        if change is not None:
            await set_up(member)
            token = await log_in(member, "alice", "apw")
        async with proxy.stream(create(), token) as first:
            assert not (await first.receive()).canceled
            await (set_up(member) if change is None else ask(member, change, await log_in(member, "root", "rpw")))
            async with proxy.stream(create(), token) as second:
                assert (await second.receive()).canceled
                await ask(member, m.PutRequest(key=b"a", value=b"secret"), await log_in(member, "root", "rpw"))
                assert await drain(second) == []


async def test_keep_alive_responses_are_never_cached(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, bcrypt_cost=4) as cluster, proxied(cluster) as proxy:
        renew = m.LeaseKeepAliveRequest(ID=7)
        assert (await proxy.call(renew)).TTL == 0
        await cluster.client.call(m.LeaseGrantRequest(ID=7, TTL=60))
        assert (await proxy.call(renew)).TTL == 60
        await cluster.client.call(m.LeaseRevokeRequest(ID=7))
        assert (await proxy.call(renew)).TTL == 0
        await set_up(cluster.members[0])
        with pytest.raises(EtcdError, match="user name is empty"):
            await proxy.call(renew)


async def test_an_auth_change_clears_the_read_cache(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, bcrypt_cost=4) as cluster, proxied(cluster) as proxy:
        [member] = cluster.members
        await set_up(member)
        alice, root = await log_in(member, "alice", "apw"), await log_in(member, "root", "rpw")
        read = m.RangeRequest(key=b"a", serializable=True)
        await proxy.call(read, alice)
        await proxy.call(m.AuthUserRevokeRoleRequest(name="alice", role="r"), root)
        with pytest.raises(EtcdError, match="permission denied"):
            await proxy.call(read, alice)


async def test_new_watches_get_all_events_after_the_cluster_is_restored_to_an_older_revision(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(1) as cluster, proxied(cluster) as proxy, proxy.stream(create()) as old:
        [member] = cluster.members
        await old.receive()
        for _ in range(21):
            await proxy.call(m.PutRequest(key=b"a"))
        await member.kill()
        member.wipe()
        await member.start()
        await member.client.put("a", "restored")
        async with proxy.stream(create()) as new:
            assert (await new.receive()).header.revision == 2
            new.send(create())
            assert (await new.receive()).header.revision == 2
            await member.client.put("a", "next")
            assert values(await drain(new)) == [b"next", b"next"]
            new.send(PROGRESS)
            assert [response.header.revision for response in await drain(new)] == [3]


async def test_keep_alives_on_one_stream_are_forwarded_concurrently(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster, proxied(cluster, rtt=0.05) as proxy:
        leases = range(1, 501)
        for lease in leases:
            await ask(cluster.members[0], m.LeaseGrantRequest(ID=lease, TTL=5))
        async with proxy.stream(m.LeaseKeepAliveRequest(ID=1)) as stream:
            for lease in leases[1:]:
                stream.send(m.LeaseKeepAliveRequest(ID=lease))
            assert [(one.ID, one.TTL) for one in await drain(stream)] == [(lease, 5) for lease in leases]


async def test_one_stream_can_have_thousands_of_watches_on_one_key(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster, proxied(cluster) as proxy, proxy.stream(create()) as stream:
        for _ in range(2999):
            stream.send(create())
        assert len(await drain(stream)) == 3000
        assert watchers(cluster) == 1
        await cluster.client.put("a", "1")
        assert sorted(response.watch_id for response in await drain(stream)) == list(range(3000))


async def test_a_slow_watch_client_catches_up_without_delaying_other_clients(autojump_clock: MockClock) -> None:
    async with (
        MemoryCluster(1) as cluster,
        proxied(cluster) as proxy,
        proxy.stream(create()) as slow,
        proxy.stream(create()) as fast,
    ):
        await drain(fast)
        for number in range(30):
            await ask(cluster.members[0], m.PutRequest(key=b"a", value=bytes([number]) * 500_000))
            assert len((await fast.receive()).events) == 1
        metrics = (await http(cluster, "GET", "/proxy/metrics")).body
        assert b"\netcd_grpc_proxy_watchers_coalescing_total 0\n" in metrics, (
            "the proxy must pause the slow watch instead of buffering its events"
        )
        slow.send(PROGRESS)
        *events, progress = await drain(slow)
        assert [value[0] for value in values(events)] == list(range(30))
        assert (progress.watch_id, progress.header.revision) == (-1, 31)


async def test_a_progress_request_gets_the_current_revision(autojump_clock: MockClock) -> None:
    async with (
        MemoryCluster(1) as cluster,
        proxied(cluster) as proxy,
        proxy.stream(create(b"z", start_revision=1000)),
        proxy.stream(create()) as stream,
    ):
        await drain(stream)
        await cluster.client.put("unwatched", "1")
        stream.send(PROGRESS)
        assert [(response.watch_id, response.header.revision) for response in await drain(stream)] == [(-1, 2)]


async def test_progress_notifications_reach_idle_watches_that_requested_them(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster, proxied(cluster) as proxy, proxy.stream(create()) as stream:
        stream.send(create(progress_notify=True))
        stream.send(create(progress_notify=True, filters=[int(m.FilterType.NOPUT)]))
        stream.send(create(progress_notify=True, start_revision=1000))
        await drain(stream)
        await cluster.client.put("a", "1")
        for notified in ([2], [1, 2]):
            await drain(stream)
            list(cluster.members[0].parts.machine.watch_hub.notify_progress())
            assert sorted(response.watch_id for response in await drain(stream)) == notified


async def test_the_watch_progress_revision_never_decreases_after_failover_to_a_lagging_member(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(3) as cluster, proxied(cluster) as proxy:
        first, lagging, last = cluster.members
        await (await cluster.wait_leader()).client.call(m.MoveLeaderRequest(targetID=last.id))
        async with proxy.stream(create(progress_notify=True)) as stream:
            await drain(stream)
            lagging.stall_disk()
            try:
                await first.client.put("unwatched", "1")
                stream.send(PROGRESS)
                assert [response.header.revision for response in await drain(stream)] == [2]
                await first.kill()
                await trio.sleep(2)
                assert lagging.parts.machine.watch_hub.status().watchers == 1
                list(lagging.parts.machine.watch_hub.notify_progress())
                assert await drain(stream) == []
            finally:
                lagging.release_disk()


async def test_large_watch_responses_are_split_if_the_fragment_option_is_set(autojump_clock: MockClock) -> None:
    async with (
        MemoryCluster(1, max_request_bytes=300_000) as cluster,
        proxied(cluster, max_request_bytes=300_000) as proxy,
    ):
        for number in range(5):
            await ask(cluster.members[0], m.PutRequest(key=b"a%d" % number, value=bytes(250_000)))
        async with proxy.stream(create(range_end=b"b", prev_kv=True, fragment=True)) as stream:
            await stream.receive()
            await cluster.client.delete("a", prefix=True)
            assert [(len(one.events), one.fragment) for one in await drain(stream)] == [(3, True), (2, False)]


async def test_requests_with_require_leader_fail_while_the_cluster_has_no_leader(autojump_clock: MockClock) -> None:
    async with (
        MemoryCluster(2) as cluster,
        proxied(cluster) as proxy,
        proxy.stream(create(), requires_leader=True) as strict,
        proxy.stream(create()) as patient,
        proxy.stream(
            m.LeaderRequest(name=b"e"), requires_leader=True, grpc_path="/v3electionpb.Election/Observe"
        ) as observer,
    ):
        await drain(strict)
        cluster.partition([0], [1])
        for stream in (strict, observer):
            with pytest.raises(EtcdError, match=NO_LEADER):
                await drain(stream, 15)
        for request in (m.RangeRequest(key=b"a", serializable=True), m.PutRequest(key=b"a"), create()):
            with pytest.raises(EtcdError, match=NO_LEADER), trio.fail_after(0.5):
                await proxy.call(request, requires_leader=True)
        patient.send(create())
        assert [response.created for response in await drain(patient, 5)] == [True, True]
        cluster.heal()
        await (await cluster.wait_leader()).client.put("a", "1")
        assert values(await drain(patient)) == [b"1", b"1"]


@pytest.mark.parametrize("requires_leader", [False, True])
async def test_watches_fail_over_from_a_partitioned_member(autojump_clock: MockClock, requires_leader: bool) -> None:
    async with (
        MemoryCluster(3) as cluster,
        proxied(cluster) as proxy,
        proxy.stream(create(), requires_leader=requires_leader) as stream,
    ):
        await stream.receive()
        cluster.isolate(cluster.members[0])
        await trio.sleep(10)
        await cluster.members[1].client.put("a", "1")
        assert values(await drain(stream)) == [b"1"]


async def test_a_compaction_cancels_only_watches_that_resume_below_the_compact_revision(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(1) as cluster, proxied(cluster) as proxy, proxy.stream(create()) as stream:
        await stream.receive()
        for _ in range(5):
            await cluster.client.put("unwatched", "")
        await cluster.client.call(m.CompactionRequest(revision=5))
        stream.send(create())
        await stream.receive()
        cluster.network.drop_connections("proxy", "m0")
        await cluster.client.put("a", "1")
        seen = [(one.watch_id, one.compact_revision, len(one.events)) for one in await drain(stream)]
        assert seen == [(0, 5, 0), (1, 0, 1)]


async def test_a_new_watch_fails_when_no_member_is_reachable(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster, proxied(cluster) as proxy, proxy.stream(create()) as old:
        [member] = cluster.members
        await old.receive()
        await member.kill()
        with pytest.raises(EtcdError, match="cannot connect"), trio.fail_after(10):
            await proxy.call(create())
        await member.start()
        await member.client.put("a", "1")
        assert values(await drain(old, 3)) == [b"1"]


async def test_a_60_kb_auth_token_is_rejected_as_invalid(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, bcrypt_cost=4) as cluster, proxied(cluster):
        await set_up(cluster.members[0])
        response = await http(cluster, "POST", "/v3/kv/put", [(b"Authorization", b"\xff" * 60_000)], b'{"key":"YQ=="}')
        assert b"invalid auth token" in response.body


async def test_a_watch_request_over_the_size_limit_fails_without_affecting_other_streams(
    autojump_clock: MockClock,
) -> None:
    async with (
        MemoryCluster(1, max_request_bytes=1000) as cluster,
        proxied(cluster) as proxy,
        proxy.stream(create()) as other,
    ):
        await other.receive()
        with pytest.raises(EtcdError, match="larger than max"), trio.fail_after(1):
            await proxy.call(create(bytes(600_000)))
        await cluster.client.put("a", "1")
        assert values(await drain(other)) == [b"1"]


async def test_proxy_metrics_include_member_metrics(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster, proxied(cluster):
        text = (await http(cluster, "GET", "/metrics")).body
        families = [line.split()[2] for line in text.splitlines() if line.startswith(b"# TYPE")]
        assert {b"etcd_server_has_leader", b"etcd_grpc_proxy_cache_hits_total"} <= set(families)
        assert len(families) == len(set(families))
        await cluster.members[0].kill()
        assert (await http(cluster, "GET", "/metrics")).status == 503
        assert (await http(cluster, "GET", "/proxy/metrics")).status == 200


async def test_the_proxy_is_healthy_with_auth_enabled(autojump_clock: MockClock) -> None:
    async with MemoryCluster(2, bcrypt_cost=4) as cluster, proxied(cluster):
        await set_up(cluster.members[0])
        assert (await http(cluster, "GET", "/health")).status == 200
        await cluster.members[1].kill()
        await trio.sleep(5)
        assert (await http(cluster, "GET", "/health")).status == 503


async def test_a_progress_response_that_overtakes_events_does_not_discard_them(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """etcd 3.5.1 reports its current revision immediately, even while a watch is catching up."""

    def dispatch(broadcaster: Broadcaster, response: m.WatchResponse, real: Any = Broadcaster._dispatch) -> None:
        if response.events:
            real(broadcaster, m.WatchResponse(header=response.header, watch_id=-1))
        real(broadcaster, response)

    def send(broadcaster: Broadcaster, request: m.WatchRequest, real: Any = Broadcaster._send) -> None:
        if request.progress_request is None:
            real(broadcaster, request)

    monkeypatch.setattr(Broadcaster, "_dispatch", dispatch)
    monkeypatch.setattr(Broadcaster, "_send", send)
    async with MemoryCluster(1) as cluster, proxied(cluster) as proxy, proxy.stream(create()) as stream:
        stream.send(PROGRESS)
        await drain(stream)
        await cluster.client.put("a", "1")
        assert values(await drain(stream)) == [b"1"]


@pytest.mark.parametrize("request_", [m.RangeRequest(key=b"a"), m.PutRequest(key=b"a")], ids=["read", "write"])
async def test_a_missing_leader_is_reported_while_the_other_members_are_down(
    autojump_clock: MockClock, request_: object
) -> None:
    async with MemoryCluster(3) as cluster, proxied(cluster) as proxy:
        for member in cluster.others(cluster.members[1]):
            await member.kill()
        await trio.sleep(5)
        with pytest.raises(EtcdError, match=NO_LEADER):
            await proxy.call(request_, requires_leader=True)


async def test_a_watch_that_outlasted_an_outage_still_leaves_a_partitioned_member(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster, proxied(cluster) as proxy, proxy.stream(create()) as stream:
        await stream.receive()
        for member in cluster.members:
            cluster.isolate(member)
        await trio.sleep(10)
        cluster.heal()
        await trio.sleep(10)
        [followed] = [one for one in cluster.members if one.parts.machine.watch_hub.status().watchers]
        cluster.isolate(followed)
        await trio.sleep(10)
        await cluster.others(followed)[0].client.put("a", "1")
        assert values(await drain(stream)) == [b"1"]


@pytest.mark.parametrize("count", [1, 3])
async def test_keep_alives_leave_a_frozen_member(autojump_clock: MockClock, count: int) -> None:
    async with MemoryCluster(2) as cluster, proxied(cluster) as proxy:
        leases = range(1, count + 1)
        for lease in leases:
            await ask(cluster.members[0], m.LeaseGrantRequest(ID=lease, TTL=5))
        cluster.network.partition("proxy", cluster.members[0].name)
        async with proxy.stream(m.LeaseKeepAliveRequest(ID=1)) as stream:
            for lease in leases[1:]:
                stream.send(m.LeaseKeepAliveRequest(ID=lease))
            assert [(one.ID, one.TTL) for one in await drain(stream, 1.5)] == [(lease, 5) for lease in leases]


@pytest.mark.parametrize("delay", ["slow member", "busy proxy"])
async def test_keep_alives_are_not_repeated_to_a_member_that_responds(autojump_clock: MockClock, delay: str) -> None:
    """Repeating them would add to the overload that delays them."""
    link = {"rtt": 0.01, "receive_bytes": 30 if delay == "slow member" else None}
    async with MemoryCluster(1) as cluster, proxied(cluster, **link) as proxy:
        member, leases = await cluster.wait_leader(), range(1, 201)
        for lease in leases:
            await ask(member, m.LeaseGrantRequest(ID=lease, TTL=60))
        await proxy.call(m.StatusRequest())
        dials = cluster.network.dials
        async with proxy.stream(m.LeaseKeepAliveRequest(ID=1)) as stream:
            for lease in leases[1:]:
                stream.send(m.LeaseKeepAliveRequest(ID=lease))
            sent_at = trio.current_time()
            if delay == "busy proxy":
                await trio.sleep(0.005)
                autojump_clock.jump(2)
            assert sorted([(await stream.receive()).ID for _ in leases]) == [*leases]
        assert trio.current_time() - sent_at >= 2
        await trio.sleep(5)
        assert (member.parts.lessor.status().renewed, cluster.network.dials) == (len(leases), dials)


async def renew_after(proxy: RawClient, lease: int, seconds: float = 0) -> None:
    await trio.sleep(seconds)
    async with proxy.stream(m.LeaseKeepAliveRequest(ID=lease), requires_leader=True) as stream:
        assert (await stream.receive()).TTL == 60


async def test_keep_alives_are_not_repeated_while_they_queue_behind_those_of_other_clients(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(1) as cluster, proxied(cluster, rtt=0.02, receive_bytes=20) as proxy:
        member, leases = await cluster.wait_leader(), range(1, 65)
        for lease in leases:
            await ask(member, m.LeaseGrantRequest(ID=lease, TTL=60))
        await proxy.call(m.StatusRequest())
        sent_at = trio.current_time()
        async with trio.open_nursery() as nursery:
            for lease in leases:
                nursery.start_soon(renew_after, proxy, lease, lease * 0.025)  # one per write, faster than responses
        assert trio.current_time() - sent_at >= len(leases) * 0.025 + 2
        await trio.sleep(5)
        assert member.parts.lessor.status().renewed == len(leases)


async def test_a_keep_alive_outlasts_a_repeat_that_cannot_connect(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster, proxied(cluster) as proxy, trio.open_nursery() as nursery:
        member = await cluster.wait_leader()
        await proxy.call(m.LeaseGrantRequest(ID=1, TTL=60))
        cluster.network.block_dials("proxy", member.name)
        cluster.network.pause(member.name)
        nursery.start_soon(renew_after, proxy, 1)
        await trio.sleep(2)
        cluster.network.resume(member.name)


async def test_a_keep_alive_outlasts_a_repeat_that_a_learner_refuses(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        member = await cluster.wait_leader()
        await cluster.add_member(is_learner=True)
        async with proxied(cluster) as proxy, trio.open_nursery() as nursery:
            await proxy.call(m.LeaseGrantRequest(ID=1, TTL=60))
            cluster.network.pause(member.name)
            nursery.start_soon(renew_after, proxy, 1)
            await trio.sleep(8)
            cluster.network.resume(member.name)


async def test_a_keep_alive_times_out_at_a_member_that_responds_only_to_pings(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def hold(call: GrpcCall) -> None:
        held.add(call)
        try:
            await call.wait_disconnect()
        finally:
            held.remove(call)

    held: set[GrpcCall] = set()
    monkeypatch.setattr(fake_cluster, "TRANSPORT", "grpc")
    async with background() as nursery:
        dial = fake_cluster.FakeCluster(hold, nursery).open_stream
        async with open_channel("one:2379", open_stream=dial, random=Random(1), transport="grpc") as channel:
            upstream = Upstream(channel, open_http=dial, namespace=b"", random=Random(1))
            renew = Batched.of(KeepAlives(upstream=upstream, nursery=nursery).serve)
            with trio.fail_after(31), pytest.raises(ApiError, match="request timed out"):
                await renew_once(renew, m.LeaseKeepAliveRequest(1), CallContext())
            await trio.sleep(15)
            assert not held


async def test_keep_alives_do_not_time_out_while_responses_arrive(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster, proxied(cluster, rtt=0.25, receive_bytes=10) as proxy:
        member, leases = await cluster.wait_leader(), range(1, 33)
        for lease in leases:
            await ask(member, m.LeaseGrantRequest(ID=lease, TTL=600))
        await proxy.call(m.StatusRequest())
        sent_at = trio.current_time()
        async with proxy.stream(m.LeaseKeepAliveRequest(ID=1)) as stream:
            for lease in leases[1:]:
                stream.send(m.LeaseKeepAliveRequest(ID=lease))
            assert [(await stream.receive()).ID for _ in leases] == [*leases]
        assert trio.current_time() - sent_at > 30


async def test_a_final_error_of_a_repeat_does_not_wait_for_the_frozen_member(autojump_clock: MockClock) -> None:
    async with MemoryCluster(2) as cluster, proxied(cluster) as proxy:
        await set_up(cluster.members[0])
        cluster.network.partition("proxy", cluster.members[0].name)
        with trio.fail_after(1.5), pytest.raises(EtcdError, match="invalid auth token"):
            await proxy.call(m.LeaseKeepAliveRequest(ID=1), "expired")
