"""A caller without permission learns nothing about the stored data and changes nothing, whichever RPC it calls."""

from contextlib import aclosing, suppress
from dataclasses import replace

import pytest
import trio
from trio.testing import MockClock

from tests.harness.methods import method_of
from tests.node.auth.auth_calls import ask, log_in, set_up
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.api.services import RPCS
from trioetcd.node.calls import CallContext, WouldBlock, run_two_steps
from trioetcd.storage.mvcc import checks
from trioetcd.testing.cluster import MemoryCluster

QUOTA_BYTES = 100_000
SECRET = {"key": b"secret/", "range_end": b"secret0"}
KEY, LEASE = b"secret/0", 7


def txn(*requests, compare=()):
    names = {m.PutRequest: "request_put", m.RangeRequest: "request_range", m.DeleteRangeRequest: "request_delete_range"}
    return m.TxnRequest(list(compare), [m.RequestOp(**{names[type(one)]: one}) for one in requests])


OWN_PUT, LARGE_PUT = m.PutRequest(key=b"a"), m.PutRequest(key=KEY, value=bytes(QUOTA_BYTES // 2))
LEADER = m.LeaderKey(name=b"secret", key=KEY, rev=2, lease=LEASE)
# Each of these needs permission for the secret keys, and its result would depend on the stored data.
PROBES = [
    m.RangeRequest(**SECRET),
    m.RangeRequest(**SECRET, revision=2),
    m.RangeRequest(**SECRET, revision=4, serializable=True),
    LARGE_PUT,
    replace(LARGE_PUT, ignore_value=True),  # invalid
    m.PutRequest(key=KEY, ignore_value=True),
    m.PutRequest(key=KEY, lease=LEASE),
    m.DeleteRangeRequest(**SECRET, prev_kv=True),
    txn(m.RangeRequest(**SECRET)),
    txn(LARGE_PUT),
    txn(OWN_PUT, compare=[m.Compare(**SECRET)]),
    txn(OWN_PUT, compare=[m.Compare(key=KEY, range_end=KEY + b"\0", target=m.CompareTarget.VALUE)]),
    txn(OWN_PUT, m.RangeRequest(**SECRET)),
    txn(m.PutRequest(key=KEY, ignore_value=True)),
    txn(m.DeleteRangeRequest(**SECRET)),
    m.CompactionRequest(revision=3),
    m.HashKVRequest(revision=3),
    m.WatchRequest(create_request=m.WatchCreateRequest(**SECRET, start_revision=1)),
    m.LockRequest(name=b"secret", lease=LEASE),
    m.UnlockRequest(key=KEY),
    m.CampaignRequest(name=b"secret", lease=LEASE),
    m.ProclaimRequest(leader=LEADER),
    m.ResignRequest(leader=LEADER),
    m.LeaderRequest(name=b"secret"),
]
# Any user may grant leases and use those without keys, so these are sent only by callers that are not users.
LEASE_PROBES = [
    m.LeaseGrantRequest(ID=LEASE, TTL=60),
    m.LeaseRevokeRequest(ID=LEASE),
    m.LeaseKeepAliveRequest(ID=LEASE),
    m.LeaseTimeToLiveRequest(ID=LEASE, keys=True),
    m.LockRequest(name=b"secret"),
]

DATA = [
    m.LeaseGrantRequest(ID=LEASE, TTL=3600),
    *(m.PutRequest(key=b"secret/%d" % number, value=bytes(1000), lease=LEASE) for number in range(3)),
]
STATES = {
    "one small key": [m.PutRequest(key=KEY)],
    "several large keys": DATA,
    "compacted": [*DATA, m.CompactionRequest(revision=4)],
    "nearly full": [m.PutRequest(key=KEY, value=bytes(QUOTA_BYTES * 3 // 4))],
    "out of space": [*DATA, m.AlarmRequest(m.AlarmAction.ACTIVATE, 1, m.AlarmType.NOSPACE)],
    "corrupt": [*DATA, m.AlarmRequest(m.AlarmAction.ACTIVATE, 1, m.AlarmType.CORRUPT)],
}


@pytest.fixture(autouse=True)
def low_limits(monkeypatch):
    limits = {"KEYS_READ": 2, "KEYS_RETURNED": 2, "COPIED_BYTES": 500, "COMPARED_BYTES": 500, "DELETION_WORK": 15}
    for name, value in limits.items():
        monkeypatch.setattr(checks, f"{name}_MAX", value)


async def call(member, rpc, request, context):
    """Return the response without its header, whose revision is public. Runs inline if a front end would."""
    method, steps = method_of(member.services, rpc), member.services.two_steps(rpc)
    if rpc.name == "Watch":
        async with method(context) as session:
            session.handle(m.WatchRequest(create_request=request.create_request or m.WatchCreateRequest()))
            delivery = (await session.receive()).delivery
            return delivery.created, delivery.canceled, delivery.cancel_reason, delivery.compact_revision
    if rpc.server_streaming and not rpc.client_streaming:
        async with aclosing(method(request, context)) as responses:
            return await anext(responses, None)
    if steps is not None:
        with suppress(WouldBlock):
            return replace(await run_two_steps(*steps, request, context), header=None)
    return replace(await method(request, context), header=None)


async def outcomes(writes, user):
    """Store some data, then send every RPC as `user`, and return what it receives."""
    async with MemoryCluster(1, bcrypt_cost=4, quota_backend_bytes=QUOTA_BYTES) as cluster:
        (member,) = cluster.members
        await set_up(member)
        root = await log_in(member, "root", "rpw")
        context = CallContext(token=await log_in(member, "alice", "apw") if user == "alice" else user)
        for write in writes:
            await ask(member, write, root)
        await cluster.wait_converged()
        applied = member.parts.machine.applied
        found = {}
        for rpc in RPCS:
            requests = [one for one in PROBES if type(one) is rpc.request]
            if user != "alice":
                requests += [rpc.request(), *(one for one in LEASE_PROBES if type(one) is rpc.request)]
            for number, request in enumerate(requests):
                try:
                    with trio.fail_after(1):
                        found[rpc.name, number] = await call(member, rpc, request, context)
                except ApiError as error:
                    found[rpc.name, number] = error
        return found, member.parts.machine.applied.index - applied.index


@pytest.mark.parametrize("user", [None, "invalid token", "alice"])
async def test_responses_to_unauthorized_callers_reveal_nothing_about_the_stored_data(autojump_clock: MockClock, user):
    expected, _ = await outcomes([], user)
    for name, writes in STATES.items():
        found, _ = await outcomes(writes, user)
        assert found == expected, name


@pytest.mark.parametrize("user", [None, "alice"])
async def test_denied_requests_are_not_appended_to_the_raft_log(autojump_clock: MockClock, user):
    """In particular, a put that would exceed the quota does not raise the NOSPACE alarm."""
    _, entries = await outcomes(STATES["nearly full"], user)
    assert entries == 0


@pytest.mark.parametrize(
    "request_", [m.PutRequest(key=b"a"), txn(OWN_PUT), m.DeleteRangeRequest(key=b"a"), m.CompactionRequest(revision=1)]
)
async def test_a_lagging_member_catches_up_and_allows_a_write_after_auth_is_disabled(
    autojump_clock: MockClock, request_
):
    async with MemoryCluster(3, bcrypt_cost=4) as cluster:
        leader = await cluster.wait_leader()
        follower = cluster.others(leader)[0]
        await set_up(leader)
        root = await log_in(leader, "root", "rpw")
        await cluster.wait_converged()
        with pytest.raises(ApiError, match=ErrorKind.USER_EMPTY.message):
            await ask(follower, request_)
        cluster.network.partition(leader.name, follower.name)
        await ask(leader, m.AuthDisableRequest(), root)
        assert follower.parts.machine.auth.enabled
        cluster.heal()
        with trio.fail_after(1):
            await ask(follower, request_)
