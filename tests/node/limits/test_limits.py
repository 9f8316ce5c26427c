"""Each call is charged to its client once, and limits and blocks hold on every protocol."""

import json
import math
from random import Random

import pytest
import trio
from trio_websocket import wrap_client_stream

from tests.node.auth.auth_calls import ask, log_in, set_up
from tests.node.limits.limited import CREATE, PROTOCOLS, REFUSED, limited
from tests.tools.proxy.rig import cancel, create
from trioetcd.api import messages as m
from trioetcd.client import EtcdError, connect
from trioetcd.config.auth import parse_auth_token
from trioetcd.node.calls import CallContext
from trioetcd.node.limits import limiter
from trioetcd.scheduling.fairness import clients as clients_module
from trioetcd.storage.mvcc.watch_stream import WatchStream

UNARY = [name for name in PROTOCOLS if name != "websocket"]  # a unary call over a WebSocket has no response
BLOCK = "addresses: {10.0.0.1: {blocked: true}}"
LOGIN = m.AuthenticateRequest(name="alice", password="apw")
RENEW = m.LeaseKeepAliveRequest(ID=1)


@pytest.mark.parametrize("protocol", UNARY)
async def test_a_call_is_counted_once_with_its_bytes(autojump_clock, tmp_path, protocol):
    async with limited(tmp_path) as world:
        caller = await world.connect(protocol)
        assert [await caller.put(b"v" * 1000) for _ in range(3)] == [""] * 3  # the first JSON call needs a task
        client = world.client("10.0.0.1")
        assert (client.calls, client.connections) == ({"v2 PUT" if protocol == "v2" else "Put": 3}, 1)
        assert 3000 < client.received_bytes < 4500
        assert 0 < client.sent_bytes < 7000
        await caller.close()
        assert client.connections == 0


@pytest.mark.parametrize("protocol", ["grpc", "json"])
async def test_calls_that_are_admitted_several_times_are_counted_once(autojump_clock, tmp_path, protocol):
    async with limited(tmp_path, size=3) as world:
        await world.cluster.client.call(m.LeaseGrantRequest(TTL=60, ID=1))
        caller = await world.connect(protocol)
        large = m.TxnRequest(success=[m.RequestOp(request_put=m.PutRequest(b"%d" % n, bytes(999))) for n in range(99)])
        for request in (RENEW, m.LockRequest(name=b"a", lease=1), m.StatusRequest(), large) * 2:
            assert await caller.call(request) == ""
        assert world.client("10.0.0.1").calls == {"LeaseKeepAlive": 2, "Lock": 2, "Status": 2, "Txn": 2}


async def test_a_unary_call_over_a_websocket_is_refused_too(autojump_clock, tmp_path):
    async with limited(tmp_path, BLOCK) as world:
        for host in ("10.0.0.1", "10.0.0.2"):
            websocket = await wrap_client_stream(world.nursery, await world.dial(host), "a", "/v3/kv/put")
            await websocket.send_message('{"key":"YQ=="}')
            await websocket.aclose()
            await trio.sleep(1)
        assert (world.writes, world.client("10.0.0.1").refusals) == (1, 1)


@pytest.mark.parametrize("protocol", UNARY)
async def test_further_connections_are_refused_until_one_closes(autojump_clock, tmp_path, protocol):
    async with limited(tmp_path, "default: {connections: 2}") as world:
        callers = [await world.connect(protocol) for _ in range(3)]
        assert [await caller.put() for caller in callers * 2] == ["", "", REFUSED] * 2
        await callers[0].close()
        assert await callers[2].put() == ""


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_further_watchers_are_refused_until_one_ends(autojump_clock, tmp_path, protocol):
    async with limited(tmp_path, "default: {watchers: 2}") as world:
        callers = [await world.connect(protocol) for _ in range(4)]
        assert [(await caller.watch())[0] for caller in callers[:3]] == ["", "", REFUSED]
        assert world.client("10.0.0.1").watchers == 2
        await callers[0].close()
        await trio.sleep(2)
        assert (await callers[3].watch())[0] == ""


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_a_watch_on_a_new_stream_is_one_call(autojump_clock, tmp_path, protocol):
    async with limited(tmp_path, "default: {calls-per-second: 1}") as world:
        began_at = trio.current_time()
        for seconds in (0, 1):
            assert (await (await world.connect(protocol)).watch())[0] == ""
            assert trio.current_time() - began_at == pytest.approx(seconds, abs=0.1)
        assert sum(world.client("10.0.0.1").calls.values()) == 2


async def test_a_refused_watcher_leaves_its_stream_open_and_a_loop_of_them_is_paced(autojump_clock, tmp_path):
    async with limited(tmp_path, "default: {watchers: 1}") as world:
        caller = await world.connect("grpc")
        _, receive = await caller.watch()
        began_at = trio.current_time()
        for _ in range(65):
            caller.last.send(CREATE)
            assert await receive() == REFUSED
        assert round(trio.current_time() - began_at, 9) >= 4 * limiter.PAUSE_SECONDS
        await ask(world.member, m.PutRequest(key=b"a"))
        assert (await receive(), len(caller.response.events)) == ("", 1)
        assert world.client("10.0.0.1").calls == {"Watch": 66}


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_a_watcher_that_is_refused_on_a_new_stream_each_time_is_paced(autojump_clock, tmp_path, protocol):
    async with limited(tmp_path, "default: {watchers: 1}") as world:
        await (await world.connect(protocol)).watch()
        began_at = trio.current_time()
        assert [(await (await world.connect(protocol)).watch())[0] for _ in range(5)] == [REFUSED] * 5
        assert round(trio.current_time() - began_at, 9) >= 4 * limiter.PAUSE_SECONDS


async def test_refusing_a_watcher_does_not_visit_the_clients_other_streams(autojump_clock, tmp_path, monkeypatch):
    async with limited(tmp_path, "default: {watchers: 30}") as world:
        caller, visited = await world.connect("grpc"), set()
        assert [(await caller.watch())[0] for _ in range(30)] == [""] * 30
        count = WatchStream.watcher_count.fget
        monkeypatch.setattr(WatchStream, "watcher_count", property(lambda one: visited.add(one) or count(one)))
        assert (await caller.watch())[0] == REFUSED
        assert len(visited) <= 1


async def test_canceled_compacted_and_invalid_watchers_do_not_count(autojump_clock, tmp_path):
    async with limited(tmp_path, "default: {watchers: 1}") as world:
        for request in (m.PutRequest(key=b"a"), m.PutRequest(key=b"a"), m.CompactionRequest(revision=3)):
            await ask(world.member, request)
        caller = await world.connect("grpc")
        _, receive = await caller.watch()
        for request, responses in ((cancel(0), 1), (create(start_revision=1), 2), (create(b"b", range_end=b"a"), 1)):
            caller.last.send(request)
            assert REFUSED not in [await receive() for _ in range(responses)]
            assert (caller.response.canceled, world.client("10.0.0.1").watchers) == (True, 0)


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_blocking_ends_watches_and_refuses_new_ones(autojump_clock, tmp_path, protocol):
    async with limited(tmp_path) as world:
        _, receive = await (await world.connect(protocol)).watch()
        await (await world.connect(protocol, "10.0.0.2")).watch()
        await world.limit(BLOCK)
        assert await receive() == ("ended" if protocol == "v2" else REFUSED)
        assert (await (await world.connect(protocol)).watch())[0] == REFUSED
        assert (world.client("10.0.0.1").watchers, world.client("10.0.0.2").watchers) == (0, 1)
        await world.limit("")
        assert (await (await world.connect(protocol)).watch())[0] == ""


@pytest.mark.parametrize("protocol", ["grpc", "json"])
async def test_blocking_ends_waits_and_lets_leases_and_locks_expire(autojump_clock, tmp_path, protocol):
    async with limited(tmp_path) as world, trio.open_nursery() as nursery:
        for lease, ttl in ((1, 5), (2, 600)):
            await ask(world.member, m.LeaseGrantRequest(TTL=ttl, ID=lease))
        holder, outcomes = await world.connect(protocol), []
        assert await holder.call(m.LockRequest(name=b"a", lease=1)) == ""
        renewals = await (await world.connect("grpc")).stream(RENEW)
        observed = await (await world.connect(protocol)).stream(m.LeaderRequest(name=b"a"), rpc="Observe")
        assert [await renewals(), await observed()] == ["", ""]

        async def wait(request):
            outcomes.append(await (await world.connect(protocol)).call(request))

        nursery.start_soon(wait, m.LockRequest(name=b"a", lease=2))
        nursery.start_soon(wait, m.CampaignRequest(name=b"a", lease=2))
        await world.limit(BLOCK)
        assert [*outcomes, await renewals(), await observed(), await holder.call(RENEW)] == [REFUSED] * 5
        await trio.sleep(6)
        assert (await ask(world.member, m.RangeRequest(key=b"a", range_end=b"b"))).count == 0


@pytest.mark.parametrize("protocol", ["grpc", "json", "http2"])
async def test_renewals_are_counted_but_not_limited(autojump_clock, tmp_path, protocol):
    async with limited(tmp_path, "default: {calls-per-second: 1, connections: 1}") as world:
        await ask(world.member, m.LeaseGrantRequest(TTL=60, ID=1))
        assert await (await world.connect(protocol)).put() == ""
        caller, streamer = await world.connect(protocol), await world.connect("grpc")
        assert [await caller.call(RENEW) for _ in range(5)] == [""] * 5
        receive = await streamer.stream(RENEW)
        for _ in range(4):
            streamer.last.send(RENEW)
        assert [await receive() for _ in range(5)] == [""] * 5
        assert world.client("10.0.0.1").calls["LeaseKeepAlive"] == 10


async def test_blocking_a_user_spares_the_others_on_its_connection(autojump_clock, tmp_path):
    async with limited(tmp_path) as world:
        await set_up(world.member)
        alice, root = await log_in(world.member, "alice", "apw"), await log_in(world.member, "root", "rpw")
        proxy = await world.connect("grpc", token=alice)
        _, of_alice = await proxy.watch()
        proxy.token = root
        _, of_root = await proxy.watch()
        await world.limit("users: {alice: {blocked: true}}")
        assert [await of_alice(), await proxy.put(), await of_root()] == [REFUSED, "", ""]
        proxy.token = alice
        assert await proxy.put() == REFUSED
        assert [world.client(name).connections for name in ("alice", "root", "10.0.0.1")] == [1, 1, 0]


@pytest.mark.parametrize("protocol", ["grpc", "json", "http2", "websocket"])
async def test_a_token_that_is_not_applied_yet_does_not_hide_a_blocked_user(autojump_clock, tmp_path, protocol):
    async with limited(tmp_path, "users: {alice: {blocked: true}}", size=3) as world:
        leader = world.cluster.leader()
        await set_up(leader)
        await world.cluster.wait_converged()
        caller = await world.connect(protocol)
        world.member.stall_disk()
        caller.token = await log_in(leader, "alice", "apw")
        assert not world.member.parts.authenticator.is_known(CallContext(caller.token))

        async def release():
            await trio.sleep(0.3)
            world.member.release_disk()

        world.nursery.start_soon(release)
        assert ((await caller.watch())[0] if protocol == "websocket" else await caller.put()) == REFUSED
        assert (sum(world.client("alice").calls.values()), world.client("10.0.0.1").calls) == (1, {})


async def test_a_token_that_arrives_after_the_wait_does_not_hide_a_blocked_user(autojump_clock, tmp_path):
    async with limited(tmp_path, "users: {alice: {blocked: true}}", size=3) as world:
        leader = world.cluster.leader()
        await set_up(leader)
        await world.cluster.wait_converged()
        world.member.stall_disk()
        caller = await world.connect("grpc", token=await log_in(leader, "alice", "apw"))
        receive = await caller.stream(m.PutRequest(key=b"a"), is_last=True)
        await trio.sleep(world.member.config.request_timeout_seconds + 1)
        world.member.release_disk()
        assert await receive() == "etcdserver: invalid auth token"


@pytest.mark.parametrize("tokens", ["simple", "jwt"])
async def test_logins_invalid_tokens_and_deleted_users_count_against_the_address(autojump_clock, tmp_path, tokens):
    (tmp_path / "key").write_bytes(bytes(range(33, 97)))
    kind = parse_auth_token("simple" if tokens == "simple" else f"jwt,priv-key={tmp_path}/key,sign-method=HS256")
    async with limited(tmp_path, auth_token=kind) as world:
        await set_up(world.member)
        alice = await log_in(world.member, "alice", "apw")
        caller = await world.connect("grpc", token=alice)
        assert [await caller.put(), await caller.call(LOGIN), await caller.put()] == [""] * 3
        caller.token = "wrong.1"
        assert await caller.put() == "etcdserver: invalid auth token"
        caller.token = alice
        await ask(world.member, m.AuthUserDeleteRequest(name="alice"), await log_in(world.member, "root", "rpw"))
        assert await caller.put() not in ("", REFUSED)
        assert world.client("alice").calls == {"Put": 2}
        assert world.client("10.0.0.1").calls == {"Authenticate": 1, "Put": 2}
        await world.limit(BLOCK)
        assert [await caller.put(), await caller.call(LOGIN)] == [REFUSED] * 2


async def test_calls_count_against_the_address_once_auth_is_disabled(autojump_clock, tmp_path):
    async with limited(tmp_path, BLOCK) as world:
        await set_up(world.member)
        caller = await world.connect("grpc", token=await log_in(world.member, "root", "rpw"))
        assert [await caller.call(m.AuthDisableRequest()), await caller.put()] == ["", REFUSED]


async def test_the_default_spares_root_logins_peers_and_health_checks(autojump_clock, tmp_path):
    async with limited(tmp_path, "default: {blocked: true}", size=3) as world:
        await set_up(world.member)
        caller = await world.connect("grpc")
        assert await caller.call(LOGIN) == ""
        caller.token = caller.response.token
        assert await caller.put() == REFUSED
        root = await world.connect("json", token=await log_in(world.member, "root", "rpw"))
        assert await root.put() == ""
        for path in ("/health", "/livez", "/readyz", "/metrics", "/version"):
            assert (await world.get(path)).status == 200
        check = caller.channel.open("/grpc.health.v1.Health/Check")
        check.send(m.StatusRequest(), is_last=True)
        await check.receive(m.StatusRequest)
        await ask(world.member, m.AuthUserGrantRoleRequest(user="alice", role="root"), root.token)
        assert await caller.put() == ""
        await world.limit("users: {root: {blocked: true}}")
        assert await root.put() == REFUSED


async def test_v2_users_are_clients_once_their_password_is_verified(autojump_clock, tmp_path):
    async with limited(tmp_path, "users: {ann: {blocked: true}}\ndefault: {calls-per-second: 100}") as world:
        admin = await world.connect("v2", "10.0.0.2")
        for name in ("root", "ann"):
            body = json.dumps({"user": name, "password": "pw"}).encode()
            assert await admin.request("PUT", f"/v2/auth/users/{name}", body) == ""
        assert await admin.request("PUT", "/v2/auth/enable") == ""
        ann, impostor = await world.connect("v2", token="ann:pw"), await world.connect("v2", "10.0.0.3", "ann:no")
        assert [await ann.put(), await ann.put()] == [REFUSED] * 2
        assert await impostor.put() == "The request requires user authentication"
        assert world.client("ann").calls == {"v2 PUT": 2}
        assert world.client("10.0.0.3").calls == {"Authenticate": 1, "v2 PUT": 1}
        assert await (await world.connect("v2", token="root:pw")).put() == ""
        assert world.client("root").allowance is None


async def test_delayed_refusals_are_bounded_and_not_logged_as_slow(autojump_clock, tmp_path, monkeypatch):
    monkeypatch.setattr(limiter, "PAUSED_BYTES_MAX", 100_000)
    async with limited(tmp_path, BLOCK) as world, trio.open_nursery() as nursery:
        caller, seconds = await world.connect("grpc"), []
        await trio.sleep(1)  # for the member's flow-control window

        async def put():
            began_at = trio.current_time()
            assert await caller.put(bytes(2000)) == REFUSED
            seconds.append(trio.current_time() - began_at)

        for _ in range(2):  # the first round has released its share
            for _ in range(20):
                nursery.start_soon(put)
            await trio.sleep(2)
        assert sum(one >= limiter.PAUSE_SECONDS for one in seconds) == 2 * math.ceil(100_000 / (2000 + 8192))
        assert len(seconds) == 40
        metrics = (await world.get("/metrics")).body.decode().splitlines()
        (total,) = (
            line for line in metrics if "request_duration_seconds_sum" in line and '"Put"' in line and "false" in line
        )
        assert float(total.split()[-1]) < limiter.PAUSE_SECONDS


@pytest.mark.parametrize("transport", ["grpc", "json"])
async def test_the_client_library_reports_a_block_without_retrying_in_a_loop(autojump_clock, tmp_path, transport):
    async with (
        limited(tmp_path) as world,
        connect(
            world.member.client_url, open_stream=lambda _: world.dial("10.0.0.1"), transport=transport, random=Random(0)
        ) as client,
    ):
        with pytest.raises(EtcdError, match=f"could not be kept alive.*{REFUSED}"):  # noqa: PT012
            async with client.lease(6), client.watch("a") as watch:
                await world.limit(BLOCK)
                with pytest.raises(EtcdError, match=REFUSED):
                    await client.get("a")
                await anext(watch)  # an open watch retries until the lost lease cancels the block
        await trio.sleep(60)
        blocked = world.client("10.0.0.1")
        revocations = blocked.calls["LeaseRevoke"]  # retried in the background, with a backoff of 1 to 2 s
        assert (blocked.refusals - revocations < 20, revocations < 60) == (True, True)


@pytest.mark.parametrize("transport", ["grpc", "json"])
async def test_the_librarys_watches_all_resume_despite_a_rate_limit(autojump_clock, tmp_path, transport):
    async with (
        limited(tmp_path) as world,
        connect(
            world.member.client_url, open_stream=lambda _: world.dial("10.0.0.1"), transport=transport, random=Random(0)
        ) as client,
        trio.open_nursery() as nursery,
    ):
        values = []

        async def watch_once(task_status):
            async with client.watch("a") as watch:
                task_status.started()
                values.append((await anext(watch)).kv.value)

        for _ in range(10):
            await nursery.start(watch_once)
        await world.limit("default: {calls-per-second: 2}")
        await world.member.stop()
        await world.member.start()
        await ask(world.member, m.PutRequest(key=b"a", value=b"v"))
        await trio.sleep(60)
        assert values == [b"v"] * 10
        assert world.client("10.0.0.1").refusals == 0


async def test_reconnecting_keeps_the_allowance_and_the_table_stays_bounded(autojump_clock, tmp_path, monkeypatch):
    monkeypatch.setattr(clients_module, "DISCONNECTED_MAX", 5)
    async with limited(tmp_path, "default: {calls-per-second: 0.01}") as world:
        staying, outcomes = await world.connect("json", "10.0.0.2"), []
        assert await staying.put() == ""
        for host in ("10.0.0.1", "10.0.0.1", *(f"2001:db8::{number}" for number in range(30))):
            caller = await world.connect("json", host)
            outcomes.append(await caller.put())
            await caller.close()
        assert outcomes == ["", REFUSED, *[""] * 30]
        assert await staying.put() == REFUSED
        assert len(world.member.parts.clients.all()) <= 5 + 3
