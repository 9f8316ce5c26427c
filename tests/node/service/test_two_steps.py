"""Two-step calls return the same results as their async forms, and calls that would block are not started."""

from typing import Any

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from tests.node.auth.auth_calls import ask, log_in, set_up
from tests.node.service.two_steps import _BY_REQUEST, Heard, begin, steps_of
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.api.schema import Encoding
from trioetcd.api.services import RPCS
from trioetcd.node.calls import ANYONE, CallContext, WouldBlock, run_two_steps
from trioetcd.scheduling.waiters import Waiter
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

BY_PROTOBUF = CallContext(encoding=Encoding.PROTOBUF)
PUT = m.PutRequest(key=b"a", value=b"1")
RANGE = m.RangeRequest(key=b"a")
LOCAL_RANGE = m.RangeRequest(key=b"a", serializable=True)
DELETE = m.DeleteRangeRequest(key=b"a", range_end=b"c", prev_kv=True)
EQUAL = m.Compare(key=b"a", target=m.CompareTarget.VALUE, result=m.CompareResult.EQUAL, value=b"1")


def put_op(key: bytes, value: bytes = b"2") -> m.RequestOp:
    return m.RequestOp(request_put=m.PutRequest(key=key, value=value))


def range_op(key: bytes, **options: Any) -> m.RequestOp:
    return m.RequestOp(request_range=m.RangeRequest(key=key, **options))


TXN = m.TxnRequest(compare=[EQUAL], success=[put_op(b"b"), range_op(b"a")], failure=[put_op(b"c")])
READ_TXN = m.TxnRequest(compare=[EQUAL], success=[range_op(b"a")], failure=[range_op(b"b")])
LOCAL_READ_TXN = m.TxnRequest(compare=[EQUAL], success=[range_op(b"a", serializable=True)])

ALL: list[object] = [
    PUT,
    m.PutRequest(key=b"a", value=b"1", prev_kv=True),
    m.PutRequest(),
    m.PutRequest(key=b"none", ignore_value=True),
    m.PutRequest(key=b"a", lease=404),
    RANGE,
    LOCAL_RANGE,
    m.RangeRequest(),
    m.RangeRequest(key=b"a", revision=1000),
    TXN,
    READ_TXN,
    LOCAL_READ_TXN,
    m.TxnRequest(),
    m.TxnRequest(success=[put_op(b"d"), put_op(b"d")]),
    m.TxnRequest(success=[range_op(b"a")] * 129),
    DELETE,
    m.DeleteRangeRequest(),
    READ_TXN,
    m.CompactionRequest(revision=4),
    m.RangeRequest(key=b"a", revision=2),
    m.RangeRequest(key=b"a", revision=2, serializable=True),
    m.TxnRequest(success=[range_op(b"a", revision=2)]),
    m.TxnRequest(success=[put_op(b"e"), range_op(b"a", revision=2)]),
    m.LeaseGrantRequest(TTL=60, ID=7),
    m.LeaseGrantRequest(TTL=60, ID=7),
    m.LeaseGrantRequest(TTL=1, ID=8),
    RANGE,
]


async def ask_in_two_steps(member: MemoryMember, request: object, token: str | None = None) -> object:
    """Run a request inline, as a front end does, and return the response or the ApiError."""
    if member.services.two_steps(_BY_REQUEST[type(request)]) is None:
        return await ask(member, request, token)
    heard = Heard()
    value = None
    try:
        is_waiting = begin(member, request, heard, token)
    except WouldBlock:
        return await ask(member, request, token)
    if is_waiting:
        await heard.came.wait()
        if heard.errors:
            raise heard.errors[0]
        (value,) = heard.values
    return steps_of(member, request).finish(request, CallContext(token), value)


async def test_only_common_rpcs_have_a_handler_split_into_begin_and_finish_steps(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        services = cluster.members[0].services
        assert [rpc.name for rpc in RPCS if services.two_steps(rpc) is not None] == [
            "Range",
            "Put",
            "DeleteRange",
            "Txn",
            "LeaseGrant",
            "LeaseKeepAlive",
        ]


@pytest.mark.parametrize(("size", "who"), [(1, "leader"), (3, "leader"), (3, "follower")])
async def test_begin_finish_handlers_return_the_same_responses_as_async_handlers(
    autojump_clock: MockClock, size: int, who: str
) -> None:
    found = []
    for way in (ask, ask_in_two_steps):
        async with MemoryCluster(size) as cluster:
            leader = await cluster.wait_leader()
            member = next(one for one in cluster.members if (one is leader) is (who == "leader"))
            answers: list[object] = []
            for request in ALL:
                try:
                    answers.append(await way(member, request))
                except ApiError as error:
                    answers.append((error.code, error.message))
            found.append(answers)
    assert found[0] == found[1]
    refused = [isinstance(answer, tuple) for answer in found[0]]
    assert sum(refused) == 13
    assert not refused[0]


async def test_only_writes_and_quorum_reads_wait_between_the_begin_and_finish_steps(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        waits = [begin(cluster.members[0], request, Heard()) for request in (RANGE, LOCAL_RANGE, READ_TXN)]
        assert waits == [False, False, False]
        assert [begin(cluster.members[0], request, Heard()) for request in (PUT, DELETE, TXN)] == [True, True, True]
    async with MemoryCluster(3) as cluster:
        member = await cluster.wait_leader()
        assert [begin(member, request, Heard()) for request in (RANGE, READ_TXN)] == [True, True]
        assert [begin(member, request, Heard()) for request in (LOCAL_RANGE, LOCAL_READ_TXN)] == [False, False]


async def test_an_invalid_write_is_rejected_before_it_is_proposed(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, max_request_bytes=1000) as cluster:
        (member,) = cluster.members
        large = m.PutRequest(key=b"a", value=b"v" * 2000)
        for request in (m.PutRequest(), large, m.DeleteRangeRequest(), m.TxnRequest(success=[put_op(b"d")] * 2)):
            heard = Heard()
            with pytest.raises(ApiError):
                begin(member, request, heard)
            assert member.parts.proposals.status().waiting == 0
            assert heard.is_waiting


# -- calls that would block


@pytest.mark.parametrize("who", ["root", "alice", "nobody", "forged"])
async def test_begin_finish_handlers_enforce_the_same_permissions_as_async_handlers(
    autojump_clock: MockClock, who: str
) -> None:
    found = []
    for way in (ask, ask_in_two_steps):
        async with MemoryCluster(1, bcrypt_cost=4) as cluster:
            (member,) = cluster.members
            await ask(member, m.LeaseGrantRequest(TTL=60, ID=99))
            await ask(member, m.PutRequest(key=b"z", lease=99))
            await set_up(member)
            tokens = {name: await log_in(member, name, f"{name[0]}pw") for name in ("root", "alice")}
            token = (tokens | {"nobody": None, "forged": "abc.1"})[who]
            answers: list[object] = []
            for request in (*ALL, m.RangeRequest(key=b"z"), m.PutRequest(key=b"y"), m.LeaseKeepAliveRequest(ID=99)):
                try:
                    answers.append(await way(member, request, token))
                except ApiError as error:
                    answers.append(error.message)
            found.append(answers)
    assert found[0] == found[1]
    assert [isinstance(answer, str) for answer in found[0][-3:]] == 3 * [who != "root"]


async def test_the_begin_step_raises_a_would_block_error_for_an_auth_token_ahead_of_the_applied_index(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(1, bcrypt_cost=4) as cluster:
        (member,) = cluster.members
        await set_up(member)
        for request in (PUT, RANGE, LOCAL_RANGE, DELETE, TXN, READ_TXN, m.LeaseGrantRequest(TTL=60)):
            with pytest.raises(WouldBlock):
                begin(member, request, Heard(), "abc.1000")
        assert member.parts.proposals.status().waiting == 0


async def test_a_read_is_denied_if_auth_is_enabled_between_its_begin_and_finish_steps(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(3, bcrypt_cost=4) as cluster:
        member = await cluster.wait_leader()
        for request in (RANGE, READ_TXN):
            assert begin(member, request, Heard())
        await set_up(member)
        for request in (RANGE, READ_TXN):
            with pytest.raises(ApiError) as caught:
                steps_of(member, request).finish(request, CallContext(), None)
            assert caught.value == ApiError.of(ErrorKind.USER_EMPTY)


async def test_a_write_is_denied_if_auth_is_enabled_before_it_is_applied(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    async with MemoryCluster(1, bcrypt_cost=4, disk_seconds=0.1) as cluster:
        (member,) = cluster.members
        await set_up(member)
        token = (await ask(member, m.AuthenticateRequest(name="root", password="rpw"))).token
        await ask(member, m.AuthDisableRequest(), token)
        nursery.start_soon(ask, member, m.AuthEnableRequest())
        await wait_all_tasks_blocked()
        heard = Heard()
        assert begin(member, PUT, heard)
        await heard.came.wait()
        assert heard.errors == [ApiError.of(ErrorKind.USER_EMPTY)]


async def test_beginning_a_put_or_txn_raises_a_would_block_error_near_the_storage_quota(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(1, quota_backend_bytes=10_000_000) as cluster:
        (member,) = cluster.members
        member.parts.quota.is_nearly_full = True
        for request in (PUT, TXN, READ_TXN):
            with pytest.raises(WouldBlock):
                begin(member, request, Heard())
        assert member.parts.proposals.status().waiting == 0
        assert begin(member, DELETE, Heard())
        assert not begin(member, RANGE, Heard())
        assert (await ask(member, PUT)).header.revision == 2


# -- late errors, and abandoned calls


async def test_pending_reads_and_writes_fail_on_an_isolated_leader(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        member = await cluster.wait_leader()
        cluster.isolate(member)
        write, read = Heard(), Heard()
        assert begin(member, PUT, write)
        assert begin(member, RANGE, read)
        await trio.sleep(60)
        for heard in (write, read):
            assert heard.values == []
            assert [type(error) for error in heard.errors] == [ApiError]
        assert member.parts.proposals.status().failed == 1


async def test_a_write_cancelled_before_being_proposed_is_not_applied(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        heard = Heard()
        assert begin(member, PUT, heard)
        heard.is_waiting = False
        assert (await ask(member, RANGE)).count == 0
        await trio.sleep(1)
        assert (await ask(member, RANGE)).count == 0
        assert heard.values == heard.errors == []
        assert member.parts.proposals.status().failed == 1


async def test_a_write_cancelled_after_being_proposed_is_applied_but_gets_no_response(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(1, disk_seconds=0.1) as cluster:
        (member,) = cluster.members
        await trio.sleep(5)  # until the member's own first writes are done
        heard = Heard()
        assert begin(member, PUT, heard)
        await trio.sleep(0.05)
        assert member.parts.proposals.status().in_flight == 1
        heard.is_waiting = False
        await trio.sleep(1)
        assert (await ask(member, RANGE)).count == 1
        assert heard.values == heard.errors == []
        assert member.parts.proposals.status().failed == 1


# -- both steps in a coroutine


async def test_run_two_steps_waits_only_if_the_first_step_returns_true() -> None:
    def answer(*given: object) -> tuple[object, ...]:
        return given

    assert await run_two_steps(lambda *_: False, answer, "request", ANYONE) == ("request", ANYONE, None)
    waiters: list[Waiter] = []

    def keep(_: str, __: CallContext, waiter: Waiter) -> bool:
        waiters.append(waiter)
        return True

    async with trio.open_nursery() as nursery:

        async def wake() -> None:
            await wait_all_tasks_blocked()
            waiters[0].wake("value")

        nursery.start_soon(wake)
        assert await run_two_steps(keep, answer, "request", ANYONE) == ("request", ANYONE, "value")


async def test_cancelling_run_two_steps_skips_the_second_step() -> None:
    waiters: list[Waiter] = []

    def keep(_: str, __: CallContext, waiter: Waiter) -> bool:
        waiters.append(waiter)
        return True

    with trio.move_on_after(0):
        await run_two_steps(
            keep, lambda *_: pytest.fail("the second step ran although the call was cancelled"), "request", ANYONE
        )
    assert not waiters[0].is_waiting
    waiters[0].wake("too late")
