"""A call over its client's rate waits for a turn. `http2` is JSON with several calls on one connection."""

from contextlib import asynccontextmanager

import pytest
import trio

from tests.node.auth.auth_calls import ask, log_in, set_up
from tests.node.limits.limited import CREATE, PROTOCOLS, REFUSED, limited
from tests.tools.proxy.rig import cancel, create
from trioetcd.api import messages as m
from trioetcd.node.limits import waiting_calls
from trioetcd.node.service.concurrency import created_at

UNARY = ["grpc", "json", "http2"]
MULTIPLEXED = ["grpc", "http2"]
GET = m.RangeRequest(key=b"a")
HELD = b"lock/1"  # created at revision 2, with lease 1
DELETE = m.RequestOp(request_delete_range=m.DeleteRangeRequest(key=HELD))
WRITE = m.RequestOp(request_put=m.PutRequest(key=b"a"))
RELEASES = {
    "revoke": m.LeaseRevokeRequest(ID=1),
    "delete": m.DeleteRangeRequest(key=HELD),
    "txn": m.TxnRequest(compare=[created_at(HELD, 2)], success=[DELETE]),
    "unlock": m.UnlockRequest(key=HELD),
    "resign": m.ResignRequest(leader=m.LeaderKey(name=b"lock", key=HELD, rev=2, lease=1)),
}


@asynccontextmanager
async def exhausted(folder, protocol: str, rate: float = 0.01):
    """Yield a world in which `HELD` exists, and a caller that has just used up its turns."""
    async with limited(folder, f"default: {{calls-per-second: {rate}}}") as world:
        await ask(world.member, m.LeaseGrantRequest(TTL=600, ID=1))
        await ask(world.member, m.PutRequest(key=HELD, lease=1))
        caller = await world.connect(protocol)
        for _ in range(max(int(rate), 1)):
            assert await caller.call(GET) == ""
        yield world, caller


async def timed(call) -> tuple[str, float]:
    began_at = trio.current_time()
    return await call, round(trio.current_time() - began_at, 1)


async def send(caller, request):
    """Start a call, and let it arrive before the next."""
    receive = await caller.stream(request, is_last=True)
    await trio.sleep(0.001)
    return receive


async def keys(world) -> list[bytes]:
    """Return all keys in the order in which they were last written."""
    found = await ask(world.member, m.RangeRequest(key=b"\0", range_end=b"\0"))
    return [kv.key for kv in sorted(found.kvs, key=lambda kv: kv.mod_revision)]


@pytest.mark.parametrize("protocol", [*UNARY, "v2"])
async def test_a_loop_is_slowed_to_the_rate_and_never_fails(autojump_clock, tmp_path, protocol):
    async with limited(tmp_path, "default: {calls-per-second: 5}") as world:
        caller, other = await world.connect(protocol), await world.connect(protocol, "10.0.0.2")
        assert [await timed(caller.put()) for _ in range(15)] == [("", 0)] * 5 + [("", 0.2)] * 10
        assert await timed(other.put()) == ("", 0)
        assert (world.writes, sum(world.client("10.0.0.1").calls.values())) == (16, 15)


@pytest.mark.parametrize("protocol", UNARY)
async def test_a_clients_connections_take_turns(autojump_clock, tmp_path, protocol):
    async with exhausted(tmp_path, "grpc", 5) as (world, flood):
        for _ in range(20):
            await send(flood, GET)
        outcome, seconds = await timed((await world.connect(protocol)).put())
        assert (outcome, seconds) == ("", 0.4)


@pytest.mark.parametrize("protocol", MULTIPLEXED)
@pytest.mark.parametrize("lifted", [False, True])
async def test_a_connections_writes_start_in_order(autojump_clock, tmp_path, protocol, lifted):
    async with exhausted(tmp_path, protocol, 0.01 if lifted else 5) as (world, caller):
        expected, calls = [HELD], []
        for number in range(16):  # a lock starts in a task, and a put does not
            name = b"%d" % number
            calls.append(await send(caller, m.PutRequest(key=name) if number % 3 else m.LockRequest(name, lease=1)))
            expected.append(name if number % 3 else name + b"/1")
        if lifted:
            world.file.write_text("")
            while world.client("10.0.0.1").allowance is not None:  # noqa: ASYNC110 # the file is polled
                await trio.sleep(0.001)
        calls.append(await send(caller, m.PutRequest(key=b"last")))
        assert [await receive() for receive in calls] == [""] * 17
        assert await keys(world) == [*expected, b"last"]


@pytest.mark.parametrize("protocol", UNARY)
async def test_the_wait_is_not_counted_as_the_members_latency(autojump_clock, tmp_path, protocol):
    async with exhausted(tmp_path, protocol, 1) as (world, caller):
        assert [await caller.put() for _ in range(2)] == [""] * 2
        caller.timeout = "1S"
        assert await caller.put() == REFUSED
        metrics = (await world.get("/metrics")).body.decode().splitlines()
        sums = [float(line.split()[-1]) for line in metrics if "request_duration_seconds_sum" in line and "Put" in line]
        assert (len(sums), max(sums) < 0.1) == (2, True)


async def test_users_that_share_a_connection_wait_separately(autojump_clock, tmp_path):
    async with limited(tmp_path, "users: {alice: {calls-per-second: 0.01}, root: {calls-per-second: 1}}") as world:
        await set_up(world.member)
        proxy = await world.connect("grpc", token=await log_in(world.member, "alice", "apw"))
        assert await proxy.put() == ""
        of_alice = await send(proxy, m.PutRequest(key=b"a"))
        proxy.token = await log_in(world.member, "root", "rpw")
        assert [await timed(proxy.put()) for _ in range(3)] == [("", 0), ("", 1), ("", 1)]
        assert await of_alice() == REFUSED


@pytest.mark.parametrize("protocol", UNARY)
@pytest.mark.parametrize(("timeout", "seconds"), [(None, 5), ("60S", 5), ("3S", 1.5), ("200m", 0.1)])
async def test_a_call_without_a_turn_is_refused_in_time(autojump_clock, tmp_path, protocol, timeout, seconds):
    async with exhausted(tmp_path, protocol, 0.1) as (world, caller):
        caller.timeout = timeout
        assert await timed(caller.put()) == (REFUSED, seconds)
        await trio.sleep(30)
        client = world.client("10.0.0.1")
        assert (await keys(world), client.refusals, client.waiting) == ([HELD], 1, 0)


@pytest.mark.parametrize(
    ("protocol", "how"), [*((one, "close") for one in (*UNARY, "v2")), *((one, "cancel") for one in MULTIPLEXED)]
)
@pytest.mark.parametrize("after_seconds", [0.1, 0.95])
async def test_an_abandoned_call_is_not_applied_and_takes_no_turn(
    autojump_clock, tmp_path, protocol, how, after_seconds
):
    async with exhausted(tmp_path, "grpc", 1) as (world, other):
        caller, before = await world.connect(protocol), world.writes
        with trio.move_on_after(after_seconds) as scope:
            await caller.put()
        assert (scope.cancelled_caught, world.client("10.0.0.1").waiting) == (True, 1)
        if how == "cancel":
            caller.last.cancel()
        else:
            await caller.close()
        outcome, seconds = await timed(other.call(GET))
        await trio.sleep(10)
        assert (outcome, seconds < 1, world.writes, world.client("10.0.0.1").waiting) == ("", True, before, 0)


@pytest.mark.parametrize("protocol", UNARY)
async def test_blocking_refuses_the_calls_that_wait(autojump_clock, tmp_path, protocol):
    async with exhausted(tmp_path, protocol) as (world, caller):
        world.file.write_text("default: {blocked: true}")
        outcome, seconds = await timed(caller.put())
        assert (outcome, 0 < seconds < 2, await keys(world)) == (REFUSED, True, [HELD])


@pytest.mark.parametrize("protocol", UNARY)
@pytest.mark.parametrize("request_", [m.LeaseKeepAliveRequest(ID=1), *RELEASES.values()], ids=["renew", *RELEASES])
async def test_renewals_and_releases_pass_waiting_reads(autojump_clock, tmp_path, protocol, request_):
    async with exhausted(tmp_path, protocol) as (world, caller):
        for _ in range(3):
            await send(await world.connect("grpc") if protocol == "json" else caller, GET)
        assert await timed(caller.call(request_)) == ("", 0)
        assert await keys(world) == ([] if request_ in RELEASES.values() else [HELD])
        assert world.client("10.0.0.1").waiting == 3


@pytest.mark.parametrize("protocol", ["grpc", "json"])
async def test_other_removals_need_a_turn(autojump_clock, tmp_path, protocol):
    async with exhausted(tmp_path, protocol) as (world, caller):
        await ask(world.member, m.PutRequest(key=b"plain"))
        caller.timeout = "1S"
        for request in (
            m.LeaseRevokeRequest(ID=2),
            m.DeleteRangeRequest(key=b"missing"),
            m.DeleteRangeRequest(key=b"plain"),
            m.DeleteRangeRequest(key=HELD, range_end=b"z"),
            m.TxnRequest(compare=[created_at(HELD, 9)], success=[DELETE]),
            m.TxnRequest(compare=[created_at(b"missing", 2)], success=[DELETE]),
            m.TxnRequest(success=[DELETE, WRITE]),
            m.TxnRequest(success=[DELETE], failure=[WRITE]),
            m.UnlockRequest(key=b"missing"),
            m.ResignRequest(leader=m.LeaderKey(key=HELD, rev=9, lease=1)),
            m.ResignRequest(),
        ):
            assert await timed(caller.call(request)) == (REFUSED, 0.5), request


async def test_a_burst_of_equal_releases_enters_the_log_once(autojump_clock, tmp_path):
    async with exhausted(tmp_path, "grpc") as (_, caller):
        calls = [await caller.stream(RELEASES["delete"], is_last=True) for _ in range(10)]
        assert [await receive() for receive in calls] == ["", *[REFUSED] * 9]


async def test_unchecked_tokens_do_not_make_equal_releases_differ(autojump_clock, tmp_path):
    async with exhausted(tmp_path, "grpc") as (_, caller):
        calls = []
        for caller.token in "abc":  # authentication is off
            calls.append(await caller.stream(RELEASES["delete"], is_last=True))
        assert [await receive() for receive in calls] == ["", REFUSED, REFUSED]


async def test_a_key_that_is_locked_again_is_released_again(autojump_clock, tmp_path):
    async with exhausted(tmp_path, "grpc") as (world, caller):
        for _ in range(3):
            assert await timed(caller.call(RELEASES["delete"])) == ("", 0)
            await ask(world.member, m.PutRequest(key=HELD, lease=1))


async def test_a_release_without_permission_needs_a_turn(autojump_clock, tmp_path):
    async with exhausted(tmp_path, "grpc") as (world, caller):
        await set_up(world.member)
        assert await timed(caller.call(RELEASES["delete"])) == (REFUSED, 5)


@pytest.mark.parametrize("protocol", ["grpc", "json"])
async def test_a_release_proceeds_if_its_key_reaches_this_member_late(autojump_clock, tmp_path, protocol):
    async with exhausted(tmp_path, protocol) as (world, caller):

        async def lock():
            await trio.sleep(0.1)
            await ask(world.member, m.PutRequest(key=b"late", lease=1))

        world.nursery.start_soon(lock)
        assert await caller.call(m.DeleteRangeRequest(key=b"late")) == ""
        assert await keys(world) == [HELD]


@pytest.mark.parametrize("protocol", MULTIPLEXED)
@pytest.mark.parametrize("name", RELEASES)
async def test_a_release_follows_its_connections_earlier_writes(autojump_clock, tmp_path, protocol, name):
    async with exhausted(tmp_path, protocol, 1) as (world, caller):
        guarded = m.TxnRequest(compare=[created_at(HELD, 2)], success=[WRITE])
        calls = [await send(caller, request) for request in (GET, guarded, GET)]
        assert await timed(caller.call(RELEASES[name])) == ("", 2)
        assert ([await receive() for receive in calls], await keys(world)) == ([""] * 3, [b"a"])


@pytest.mark.parametrize("protocol", MULTIPLEXED)
async def test_a_release_that_runs_out_of_time_refuses_the_earlier_writes(autojump_clock, tmp_path, protocol):
    async with exhausted(tmp_path, protocol, 0.25) as (world, caller):
        earlier = [await send(caller, m.PutRequest(key=b"earlier")) for _ in range(3)]
        caller.timeout = "2S"
        release = await send(caller, RELEASES["unlock"])
        caller.timeout = None
        later = await send(caller, m.PutRequest(key=b"later"))
        assert [await timed(receive()) for receive in (release, *earlier)] == [("", 1), *[(REFUSED, 0)] * 3]
        assert (await later(), await keys(world)) == ("", [b"later"])


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_a_new_watch_stream_waits_without_a_time_limit(autojump_clock, tmp_path, protocol):
    async with exhausted(tmp_path, "grpc") as (world, _):
        began_at = trio.current_time()
        assert (await (await world.connect(protocol)).watch())[0] == ""
        assert trio.current_time() - began_at == pytest.approx(100, abs=0.1)


@pytest.mark.parametrize("protocol", ["grpc", "json"])
async def test_a_stream_that_waits_keeps_its_deadline(autojump_clock, tmp_path, protocol):
    async with exhausted(tmp_path, protocol) as (world, caller):
        caller.timeout, began_at = "7S", trio.current_time()
        assert "deadline exceeded" in (await caller.watch())[0]
        assert (round(trio.current_time() - began_at), world.client("10.0.0.1").waiting) == (7, 0)


@pytest.mark.parametrize("protocol", ["grpc", "json"])
async def test_watchers_are_created_in_order_and_a_cancel_stays_behind(autojump_clock, tmp_path, protocol):
    async with limited(tmp_path, "default: {calls-per-second: 0.1}") as world:
        requests = [create(watch_id=1), create(watch_id=2), cancel(2), create(watch_id=3)]
        caller, began_at, seen = await world.connect(protocol), trio.current_time(), []
        receive = await caller.stream_all(requests)
        for _ in requests:
            response = await receive()
            seen.append((response.watch_id, response.canceled, round(trio.current_time() - began_at)))
        assert seen == [(1, False, 0), (2, False, 10), (2, True, 10), (3, False, 20)]


async def test_watchers_that_wait_together_do_not_exceed_the_limit_on_watchers(autojump_clock, tmp_path):
    async with limited(tmp_path, "default: {calls-per-second: 1, watchers: 3}") as world:
        callers = [await world.connect("grpc") for _ in range(2)]
        streams = [(await caller.watch())[1] for caller in callers]
        for caller in callers:
            caller.last.send(CREATE)
        assert sorted([await receive() for receive in streams]) == ["", REFUSED]


@pytest.mark.parametrize("protocol", ["grpc", "json"])
async def test_waiting_calls_are_bounded_for_each_client_and_for_the_member(
    autojump_clock, tmp_path, monkeypatch, protocol
):
    monkeypatch.setattr(waiting_calls, "CLIENT_BYTES_MAX", 100_000)
    monkeypatch.setattr(waiting_calls, "MEMBER_BYTES_MAX", 300_000)
    async with limited(tmp_path, "default: {calls-per-second: 0.01}") as world:
        value = bytes(12_000 if protocol == "grpc" else 9_000)  # with base64, each call counts as about 20 kB
        hosts = [f"10.0.0.{number}" for number in range(1, 8)]
        for _ in range(2):  # the first round has released its share
            outcomes = []

            async def put(caller, outcomes=outcomes):
                outcomes.append(await timed(caller.put(value)))

            async with trio.open_nursery() as nursery:
                for host in hosts:
                    for _ in range(7):
                        nursery.start_soon(put, await world.connect(protocol, host))
                    await trio.sleep(0.1)
                assert [world.client(host).waiting for host in hosts] == [5, 5, 3, 1, 1, 0, 0]
            assert sum(outcome == (REFUSED, 5) for outcome in outcomes) == 15
            assert sum(seconds <= 0.5 for _, seconds in outcomes) == 34


@pytest.mark.parametrize("protocol", MULTIPLEXED)
async def test_a_release_is_not_refused_by_a_full_queue(autojump_clock, tmp_path, monkeypatch, protocol):
    monkeypatch.setattr(waiting_calls, "CLIENT_BYTES_MAX", 1)
    async with exhausted(tmp_path, protocol) as (world, caller):
        earlier = await send(caller, m.PutRequest(key=b"a"))
        assert await timed(caller.call(RELEASES["txn"])) == ("", 0)
        assert (await earlier(), await keys(world)) == (REFUSED, [])
