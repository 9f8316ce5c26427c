"""Every RPC anonymously, with a bad token, without permissions and as root; without a leader; and on a learner."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Any
from unittest.mock import Mock

import pytest
import trio
from trio.testing import MockClock

from tests.harness.methods import method_of
from tests.node.auth.auth_calls import ask, log_in, set_up
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.api.services import RPCS, Rpc
from trioetcd.node.auth.rules import RULES, Rule
from trioetcd.node.calls import CallContext, TwoSteps, WouldBlock
from trioetcd.node.leadership import Leadership
from trioetcd.node.methods import Unary
from trioetcd.node.service.admission import Admission
from trioetcd.node.service.registry import methods_of
from trioetcd.raft.types import StateType
from trioetcd.scheduling.waiters import Parked
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

LEADER = m.LeaderKey(name=b"e", key=b"e/3e7", rev=1, lease=999)

# Requests that would reveal or change something if they were served. Other requests are empty.
REQUESTS: dict[str, object] = {
    "Range": m.RangeRequest(key=b"secret"),
    "RangeStream": m.RangeRequest(key=b"secret"),
    "Put": m.PutRequest(key=b"secret", value=b"v"),
    "DeleteRange": m.DeleteRangeRequest(key=b"nothing"),
    "Txn": m.TxnRequest(success=[m.RequestOp(request_range=m.RangeRequest(key=b"secret"))]),
    "Watch": m.WatchRequest(create_request=m.WatchCreateRequest(key=b"secret")),
    "LeaseRevoke": m.LeaseRevokeRequest(ID=999),
    "LeaseKeepAlive": m.LeaseKeepAliveRequest(ID=999),
    "LeaseTimeToLive": m.LeaseTimeToLiveRequest(ID=999, keys=True),
    "MemberAdd": m.MemberAddRequest(peerURLs=["http://other:2380"]),
    "Alarm": m.AlarmRequest(action=m.AlarmAction.DEACTIVATE, alarm=m.AlarmType.NOSPACE),
    "UserAdd": m.AuthUserAddRequest(name="bob", password="b"),
    "UserGet": m.AuthUserGetRequest(name="root"),
    "RoleAdd": m.AuthRoleAddRequest(name="more"),
    "RoleGet": m.AuthRoleGetRequest(role="r"),
    "Lock": m.LockRequest(name=b"l", lease=999),
    "Unlock": m.UnlockRequest(key=b"l/3e7"),
    "Campaign": m.CampaignRequest(name=b"e", lease=999, value=b"v"),
    "Proclaim": m.ProclaimRequest(leader=LEADER, value=b"v"),
    "Leader": m.LeaderRequest(name=b"e"),
    "Observe": m.LeaderRequest(name=b"e"),
    "Resign": m.ResignRequest(leader=LEADER),
}
# Allowed without key permissions: RPCs that neither reveal keys nor change other users' data.
ANY_USER = {"AuthStatus", "Authenticate", "LeaseGrant", "MemberList", "Status"}
ENDED = "ended without an answer"
REFUSALS = ("user name is empty", "invalid auth token", "permission denied", ENDED)


@pytest.fixture
async def member() -> AsyncIterator[MemoryMember]:
    async with MemoryCluster(1, bcrypt_cost=4) as cluster:
        member = cluster.members[0]
        await ask(member, m.LeaseGrantRequest(TTL=1000, ID=999))
        await ask(member, m.PutRequest(key=b"secret", value=b"v", lease=999))
        await set_up(member)
        yield member


async def refusal(member: MemoryMember, rpc: Rpc, token: str | None, refusals: tuple[str, ...] = REFUSALS) -> str:
    """Return the call's admission error, or an empty result if it is served or fails for another reason."""
    method = method_of(member.services, rpc)
    assert method is not None, rpc
    try:
        text = await _call(method, rpc, REQUESTS.get(rpc.name, rpc.request()), CallContext(token=token))
    except ApiError as error:
        text = error.message
    return next((word for word in refusals if word in text), "")


async def _call(method: Any, rpc: Rpc, request: object, context: CallContext) -> str:
    if rpc.name == "Watch":
        async with method(context) as session:
            session.handle(request)
            reason: str = (await session.receive()).delivery.cancel_reason
            return reason
    if rpc.server_streaming and not rpc.client_streaming:
        async with AsyncExitStack() as stack:
            answers = method(request, context)
            stack.push_async_callback(answers.aclose)
            return "" if await anext(answers, None) is not None else ENDED
    await method(request, context)
    return ""


def admission_of(member: MemoryMember) -> Admission:
    parts = member.parts
    return Admission(
        authenticator=parts.authenticator,
        leadership=parts.leadership,
        membership=parts.membership,
        election_timeout_seconds=0,
    )


def test_every_rpc_has_a_handler() -> None:
    assert set(methods_of(Mock())) == {rpc.grpc_path for rpc in RPCS}


def test_access_rules_and_rpcs_correspond_one_to_one() -> None:
    assert set(RULES) == {rpc.grpc_path for rpc in RPCS}
    assert [path for path, rule in RULES.items() if rule is Rule.OPEN] == ["/etcdserverpb.Auth/Authenticate"]


async def test_anonymous_callers_can_only_log_in(autojump_clock: MockClock, member: MemoryMember) -> None:
    before = member.digest()
    found = {rpc.name: await refusal(member, rpc, None) for rpc in RPCS}
    assert found.pop("Observe") == ENDED, "an anonymous Observe stream must close without a response, as in etcd"
    assert {name for name, word in found.items() if not word} == {"Authenticate", "AuthStatus"}
    assert {word for word in found.values() if word} == {"user name is empty"}
    assert member.digest() == before


async def test_a_caller_with_an_invalid_token_can_only_log_in(autojump_clock: MockClock, member: MemoryMember) -> None:
    before = member.digest()
    found = {rpc.name: await refusal(member, rpc, "bogus.1") for rpc in RPCS}
    assert found.pop("Observe") == ENDED
    assert {name for name, word in found.items() if word != "invalid auth token"} == {"Authenticate"}
    assert member.digest() == before


async def test_a_user_without_roles_may_call_only_unprivileged_rpcs(
    autojump_clock: MockClock, member: MemoryMember
) -> None:
    token = await log_in(member, "root", "rpw")
    await ask(member, m.AuthUserAddRequest(name="eve", password="e"), token)
    eve = await log_in(member, "eve", "e")
    found = {rpc.name: await refusal(member, rpc, eve) for rpc in RPCS}
    assert found.pop("Observe") == ENDED
    assert {name for name, word in found.items() if not word} == ANY_USER
    assert {word for name, word in found.items() if name not in ANY_USER} == {"permission denied"}


async def test_root_may_call_every_rpc(autojump_clock: MockClock, member: MemoryMember) -> None:
    token = await log_in(member, "root", "rpw")
    last = {"AuthDisable", "MemberAdd", "MoveLeader"}  # these disable auth or change the leader
    rpcs = [rpc for rpc in RPCS if rpc.name not in last and rpc.name not in {"Observe", "Leader"}]
    rpcs += [rpc for rpc in RPCS if rpc.name == "AuthDisable"]
    assert {rpc.name for rpc in rpcs if await refusal(member, rpc, token)} == set()


async def test_a_user_may_read_their_own_user_record_and_roles(autojump_clock: MockClock, member: MemoryMember) -> None:
    alice = await log_in(member, "alice", "apw")
    assert (await ask(member, m.AuthUserGetRequest(name="alice"), alice)).roles == ["r"]
    assert len((await ask(member, m.AuthRoleGetRequest(role="r"), alice)).perm) == 1


async def test_tokens_are_ignored_while_auth_is_off(autojump_clock: MockClock, member: MemoryMember) -> None:
    await ask(member, m.AuthDisableRequest(), await log_in(member, "root", "rpw"))
    skipped = {"MemberAdd", "MoveLeader", "Observe", "Leader", "AuthEnable"}
    for token in (None, "bogus.1"):
        rpcs = [rpc for rpc in RPCS if rpc.name not in skipped]
        assert {rpc.name for rpc in rpcs if await refusal(member, rpc, token)} == set()


async def test_a_token_with_a_future_raft_index_does_not_delay_calls_while_auth_is_off(
    autojump_clock: MockClock, member: MemoryMember
) -> None:
    """A client keeps its token when auth is turned off, or when the cluster is restored at an earlier entry."""
    await ask(member, m.AuthDisableRequest(), await log_in(member, "root", "rpw"))
    began = trio.current_time()
    for rpc in RPCS:
        if rpc.name in {"Watch", "Snapshot"}:
            assert not await refusal(member, rpc, "abcdefghijklmnop.99999999")
    assert trio.current_time() - began < 1


async def test_an_rpc_without_an_access_rule_is_denied(autojump_clock: MockClock, member: MemoryMember) -> None:
    async def served(request: object, context: CallContext) -> object:
        raise AssertionError("a denied call reached the service")

    rpc = Rpc("etcdserverpb.KV", "Peek", m.RangeRequest, m.RangeResponse, ())
    method = admission_of(member).protect(rpc, Unary(served))
    root = await log_in(member, "root", "rpw")
    for token in (None, root):
        with pytest.raises(ApiError, match="permission denied"):
            await method(m.RangeRequest(), CallContext(token=token))
    await ask(member, m.AuthDisableRequest(), root)
    with pytest.raises(ApiError, match="permission denied"):
        await method(m.RangeRequest(), CallContext())


async def test_access_is_checked_even_if_a_service_omits_its_own_check(
    autojump_clock: MockClock, member: MemoryMember
) -> None:
    async def forgetful(request: object, context: CallContext) -> m.RangeResponse:
        return m.RangeResponse(kvs=[m.KeyValue(key=b"secret", value=b"v")])

    (rpc,) = (rpc for rpc in RPCS if rpc.name == "Range")
    method = admission_of(member).protect(rpc, Unary(forgetful))
    alice = await log_in(member, "alice", "apw")
    for token, kind in ((None, ErrorKind.USER_EMPTY), (alice, ErrorKind.PERMISSION_DENIED)):
        with pytest.raises(ApiError) as refused:
            await method(m.RangeRequest(key=b"secret"), CallContext(token=token))
        assert refused.value == ApiError.of(kind)
    assert await method(m.RangeRequest(key=b"a"), CallContext(token=alice)) is not None


async def test_health_probes_need_no_authentication(autojump_clock: MockClock, member: MemoryMember) -> None:
    await member.view.probe_read(serializable=False)
    await member.view.probe_read(serializable=True)


async def test_a_learner_serves_only_serializable_reads_status_and_snapshots(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        learner = await cluster.add_member(is_learner=True)
        await ask(learner, m.RangeRequest(key=b"a", serializable=True))
        refused = ErrorKind.NOT_SUPPORTED_FOR_LEARNER.message
        found = {rpc.name: await refusal(learner, rpc, None, (refused,)) for rpc in RPCS}
        assert {name for name, word in found.items() if not word} == {"Status", "Snapshot"}


async def test_require_leader_calls_fail_without_a_leader(autojump_clock: MockClock) -> None:
    """This includes inline calls."""
    async with MemoryCluster(1) as cluster:
        member = await cluster.wait_leader()
        context = CallContext(require_leader=True)
        parts = member.parts
        leadership = Leadership(member_id=1, clock=trio.current_time)
        admission = Admission(
            authenticator=parts.authenticator,
            leadership=leadership,
            membership=parts.membership,
            election_timeout_seconds=0,
        )
        request = m.RangeRequest(key=b"a", serializable=True)
        (rpc,) = (rpc for rpc in RPCS if rpc.name == "Range")
        method = admission.protect(rpc, Unary(member.services.kv.range))
        steps = admission.protect_steps(rpc, TwoSteps(member.services.kv.begin_range, member.services.kv.finish_range))
        assert await method(request, CallContext()) is not None
        assert not steps.begin(request, CallContext(), Parked())
        with pytest.raises(ApiError, match="no leader"):
            await method(request, context)
        with pytest.raises(WouldBlock):
            steps.begin(request, context, Parked())
        leadership.update(lead=1, state=StateType.LEADER, term=1)
        assert await method(request, context) is not None
        assert not steps.begin(request, context, Parked())
