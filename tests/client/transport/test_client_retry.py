"""The client keeps working through temporary outages, and with servers that have auth disabled."""

import pytest
import trio
from trio.testing import MockClock

from tests.client.fake_cluster import Call, cluster_of
from trioetcd import client as etcd
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.testing.virtual import VirtualEtcd

pytestmark = pytest.mark.usefixtures("transport")

ALL = {"one", "two", "three"}
CREDENTIALS = ("alice", "secret")


async def answer(call: Call) -> None:
    if call.path == "/v3/watch":
        await call.begin()
        await call.tell(m.WatchResponse(header=m.ResponseHeader(revision=7), created=True))
        await call.wait_disconnect()
    await call.answer(m.PutResponse() if call.path == "/v3/kv/put" else m.RangeResponse(count=1))


async def test_calls_and_watches_wait_for_a_cluster_that_restarts(autojump_clock: MockClock) -> None:
    async with cluster_of(answer) as (client, cluster), trio.open_nursery() as nursery:
        cluster.down.update(ALL)
        done: list[str] = []

        async def put() -> None:
            await client.put("k", "v")
            done.append("put")

        async def get() -> None:
            assert (await client.get("k")).count == 1
            done.append("get")

        async def watch() -> None:
            async with client.watch("k") as created:
                done.append(f"watch from {created.next_revision}")

        for task in (put, get, watch):
            nursery.start_soon(task)
        await trio.sleep(20)
        assert done == []
        cluster.down.clear()
        await trio.sleep(3)
        assert sorted(done) == ["get", "put", "watch from 8"]


async def test_retries_stop_at_the_cancel_scope_deadline_or_the_client_retry_timeout(autojump_clock: MockClock) -> None:
    async with cluster_of(answer, retry_seconds=10) as (client, cluster):
        cluster.down.update(ALL)
        with pytest.raises(trio.TooSlowError), trio.fail_after(2):
            await client.get("k")
        assert trio.current_time() == pytest.approx(2)
        with pytest.raises(etcd.Unavailable, match="no endpoint could serve the request; http://one:2379: cannot"):
            await client.put("k", "v")
        assert trio.current_time() == pytest.approx(12)


async def test_reads_but_not_writes_are_retried_after_a_request_timed_out_error(autojump_clock: MockClock) -> None:
    seen: list[str] = []

    async def handle(call: Call) -> None:
        seen.append(call.path)
        await call.refuse(ApiError.of(ErrorKind.TIMEOUT))

    async with cluster_of(handle, retry_seconds=1) as (client, _):
        with pytest.raises(etcd.Unavailable, match="request timed out"):
            await client.put("k", "v")
        assert seen == ["/v3/kv/put"]
        with pytest.raises(etcd.Unavailable, match="no endpoint could serve"):
            await client.get("k")
        assert seen.count("/v3/kv/range") > 3


class Guard:
    """Fake members that accept only the newest token. Calls have a short latency, and logins a longer one."""

    def __init__(self) -> None:
        self.logins = 0
        self.valid = b""
        self.refusal: ErrorKind | None = None

    async def answer(self, call: Call) -> None:
        await trio.sleep(0.01)
        if call.path == "/v3/auth/authenticate":
            self.logins += 1
            await trio.sleep(1)
            if self.refusal is not None:
                await call.refuse(ApiError.of(self.refusal))
            else:
                self.valid = b"token%d" % self.logins
                await call.answer(m.AuthenticateResponse(token=self.valid.decode()))
        elif call.headers.get(b"authorization") is None:
            await call.refuse(ApiError.of(ErrorKind.USER_EMPTY))
        elif call.headers[b"authorization"] != self.valid:
            await call.refuse(ApiError.of(ErrorKind.INVALID_AUTH_TOKEN))
        else:
            await call.answer(m.PutResponse())


async def test_concurrent_calls_share_one_login(autojump_clock: MockClock) -> None:
    guard = Guard()
    async with cluster_of(guard.answer, credentials=CREDENTIALS) as (client, _):
        for logins in (1, 2):  # the initial login, then another after the token expires
            async with trio.open_nursery() as nursery:
                for number in range(10):
                    nursery.start_soon(client.put, f"k{number}")
            assert guard.logins == logins
            guard.valid = b""


async def test_the_shared_login_continues_when_the_call_that_started_it_is_cancelled(
    autojump_clock: MockClock,
) -> None:
    guard, done = Guard(), []

    async def put(seconds: float) -> None:
        with trio.move_on_after(seconds):
            await client.put("k")
            done.append(seconds)

    async with cluster_of(guard.answer, credentials=CREDENTIALS) as (client, _), trio.open_nursery() as nursery:
        nursery.start_soon(put, 0.5)
        await trio.sleep(0.1)
        for _ in range(3):
            nursery.start_soon(put, 5)
    assert (done, guard.logins) == ([5, 5, 5], 1)


async def test_a_rejected_login_fails_every_call_waiting_for_that_login(autojump_clock: MockClock) -> None:
    guard, refused = Guard(), []
    guard.refusal = ErrorKind.AUTH_FAILED

    async def put() -> None:
        try:
            await client.put("k")
        except etcd.AuthFailed as error:
            refused.append(error)

    async with cluster_of(guard.answer, credentials=CREDENTIALS) as (client, _), trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(put)
    assert (len(refused), guard.logins) == (5, 1)


async def test_a_client_with_credentials_works_before_and_after_auth_is_enabled(autojump_clock: MockClock) -> None:
    is_on = False
    tokens: list[bytes | None] = []

    async def handle(call: Call) -> None:
        if call.path == "/v3/auth/authenticate":
            if is_on:
                await call.answer(m.AuthenticateResponse(token="t"))
            else:
                await call.refuse(ApiError.of(ErrorKind.AUTH_NOT_ENABLED))
            return
        tokens.append(call.headers.get(b"authorization"))
        if is_on and tokens[-1] is None:
            await call.refuse(ApiError.of(ErrorKind.USER_EMPTY))
        else:
            await call.answer(m.PutResponse())

    async with cluster_of(handle, credentials=CREDENTIALS) as (client, _):
        await client.put("k", "v")
        await client.put("k", "v")
        is_on = True
        await client.put("k", "v")
    assert tokens == [None, None, None, b"t"]


@pytest.mark.parametrize("is_stream", [False, True], ids=["put", "snapshot"])
@pytest.mark.parametrize("rejections", [4, 1000])
async def test_a_call_is_repeated_for_as_long_as_role_changes_outdate_its_token(
    autojump_clock: MockClock, rejections: int, is_stream: bool
) -> None:
    sent: list[Call] = []

    async def handle(call: Call) -> None:
        if call.path == "/v3/auth/authenticate":
            await call.answer(m.AuthenticateResponse(token=f"token{len(sent)}"))
            return
        sent.append(call)
        kind = ErrorKind.AUTH_OLD_REVISION if len(sent) <= rejections else ErrorKind.PERMISSION_DENIED
        await call.refuse(ApiError.of(kind))

    async def use() -> None:
        if not is_stream:
            await client.put("k")
        async with client.snapshot() as chunks:
            await anext(chunks)

    async with cluster_of(handle, credentials=CREDENTIALS) as (client, _):
        with pytest.raises(etcd.EtcdError, match="permission denied" if rejections == 4 else "auth store is old"):
            await use()
    assert len({call.headers[b"authorization"] for call in sent}) == len(sent)
    assert trio.current_time() < 1 if rejections == 4 else trio.current_time() == pytest.approx(30)


async def test_a_write_that_a_learner_refuses_goes_to_the_next_endpoint(autojump_clock: MockClock) -> None:
    async def handle(call: Call) -> None:
        if call.path == "/v3/kv/put":  # the others are probes
            seen.append(call.member)
        await (call.refuse(ApiError.of(ErrorKind.NOT_SUPPORTED_FOR_LEARNER)) if call.member == "one" else answer(call))

    seen: list[str] = []
    async with cluster_of(handle) as (client, _):
        await client.put("k")
        with pytest.raises(etcd.Unavailable, match="not supported for learner"):
            await client.at("http://one:2379").put("k")
    assert seen == ["one", "two", "one"]


@pytest.mark.parametrize("endpoint", ["one", "three"])
async def test_a_view_logs_in_elsewhere_only_if_its_member_is_a_learner(autojump_clock: MockClock, endpoint) -> None:
    async def handle(call: Call) -> None:
        if call.path == "/v3/maintenance/status":
            seen.append(f"status at {call.member} with {call.headers[b'authorization'].decode()}")
            await call.answer(m.StatusResponse())
        elif call.member == "one":
            await call.refuse(ApiError.of(ErrorKind.NOT_SUPPORTED_FOR_LEARNER))
        elif call.path == "/v3/auth/authenticate":
            await call.answer(m.AuthenticateResponse(token=call.member))
        else:
            await answer(call)

    seen: list[str] = []
    async with cluster_of(handle, credentials=CREDENTIALS) as (client, _):
        await client.at(f"http://{endpoint}:2379").status()
    assert seen == ["status at one with two" if endpoint == "one" else "status at three with three"]
    assert trio.current_time() < 1


async def test_a_registration_fails_only_if_every_endpoint_is_a_learner(autojump_clock: MockClock) -> None:
    async def refuse(call: Call) -> None:
        await call.refuse(ApiError.of(ErrorKind.NOT_SUPPORTED_FOR_LEARNER))

    async def register(client: etcd.Client) -> None:
        with trio.move_on_after(100):
            async with client.register("k"):
                pytest.fail("nothing was registered")

    async with cluster_of(refuse) as (client, cluster):
        cluster.down.add("two")
        await register(client)  # waits, because the member that is down may be a voter
        cluster.down.clear()
        for learners in (client, client.at("http://one:2379")):
            with pytest.raises(etcd.Unavailable, match="not supported for learner"):
                await register(learners)


async def test_a_watch_outlasts_a_login_that_times_out_on_the_server(autojump_clock: MockClock) -> None:
    async def handle(call: Call) -> None:
        if call.path != "/v3/auth/authenticate":
            await answer(call)
        elif trio.current_time() < 5:
            await call.refuse(ApiError.of(ErrorKind.PROPOSAL_DEADLINE))
        else:
            await call.answer(m.AuthenticateResponse(token="token"))

    async with cluster_of(handle, credentials=CREDENTIALS) as (client, _), client.watch("k") as watch:
        assert watch.next_revision == 8


@pytest.mark.parametrize("is_first_call", [False, True])
async def test_a_promotion_that_ends_without_a_leader_is_not_repeated(
    autojump_clock: MockClock, *, is_first_call: bool
) -> None:
    """The member may have proposed or forwarded it. A second one would then fail for good, although it succeeded."""
    promotions = []

    async def lose_leader(call: Call) -> None:
        if call.path == "/v3/kv/range":
            await answer(call)
        else:
            promotions.append(await call.read(m.MemberPromoteRequest))
            await call.refuse(ApiError.of(ErrorKind.NO_LEADER))

    async with cluster_of(lose_leader) as (client, _):
        if not is_first_call:
            await client.get("k")
        with pytest.raises(etcd.Unavailable, match="no leader"):
            await client.call(m.MemberPromoteRequest(ID=1))
    assert len(promotions) == 1


async def test_a_first_call_to_a_real_learner_succeeds_with_credentials(autojump_clock: MockClock) -> None:
    async with VirtualEtcd(1).running() as cluster:
        learner = await cluster.cluster.add_member(is_learner=True)
        await cluster._enable_auth("root", "secret")
        async with cluster.connect(1, 0, credentials=("root", "secret")) as client:
            assert (await client.at(learner.client_url).status()).isLearner
