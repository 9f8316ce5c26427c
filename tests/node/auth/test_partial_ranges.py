"""A request needs permission for the whole of its range, wherever in a transaction that range appears."""

from contextlib import aclosing

import pytest

from tests.node.auth.auth_calls import ask, log_in
from tests.storage.auth.asking import READ, WRITE, delete, get, grant, put, txn
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError
from trioetcd.api.services import RPCS
from trioetcd.node.calls import CallContext
from trioetcd.testing.cluster import MemoryCluster

START = b"b"
OWN = b"a"  # outside the range, and always writable
PLACES = {
    "alone": lambda one: one,
    "success": txn,
    "failure": lambda one: txn(failure=(one,)),
    "before a write": lambda one: txn(one, put(OWN)),
    "after a write": lambda one: txn(put(OWN), one),
    "nested": lambda one: txn(txn(one)),
    "nested failure": lambda one: txn(put(OWN), failure=(txn(failure=(one,)),)),
}


def parts_of(end):
    return {
        "all": [(START, end)],
        "all, in two grants": [(START, b"c"), (b"c", end)],
        "the first key": [(START, b"")],
        "the start": [(START, b"c")],
        "all but the first key": [(START + b"\0", end)],
        "all but one key": [(START, b"c"), (b"c\0", end)],
        "the middle": [(b"c", b"d")],
    }


def requests_for(end):
    """Yield each request with the permissions that it needs."""
    yield get(START, end), {READ}
    for option in ({"count_only": True}, {"keys_only": True}, {"limit": 1}, {"serializable": True}):
        yield m.RangeRequest(key=START, range_end=end, **option), {READ}
    yield m.TxnRequest([m.Compare(key=START, range_end=end)]), {READ}
    yield delete(START, end), {WRITE}
    yield delete(START, end, prev_kv=True), {READ, WRITE}


async def is_allowed(call):
    try:
        await call
    except ApiError as error:
        if error.message != "etcdserver: permission denied":
            raise
        return False
    return True


async def stream_range(member, request, context):
    method = member.services.method(next(rpc for rpc in RPCS if rpc.response is m.RangeStreamResponse))
    async with aclosing(method.serve(request, context)) as responses:
        await anext(responses)


@pytest.mark.parametrize("end", [b"e", b"\0"], ids=["bounded", "unbounded"])
@pytest.mark.parametrize("limited", [READ, WRITE], ids=["read", "write"])
@pytest.mark.parametrize("part", parts_of(b""))
async def test_a_request_needs_its_whole_range(autojump_clock, part, limited, end):
    lacking = set() if part in ("all", "all, in two grants") else {limited}
    async with MemoryCluster(1, bcrypt_cost=4) as cluster:
        (member,) = cluster.members
        for request in (
            *(m.AuthUserAddRequest(name=name, password="p") for name in ("root", "user")),
            m.AuthUserGrantRoleRequest(user="root", role="root"),
            *(m.AuthRoleAddRequest(name=role) for role in ("whole", "part")),
            *(m.AuthUserGrantRoleRequest(user="user", role=role) for role in ("whole", "part")),
            grant("whole", WRITE, OWN),
            grant("whole", WRITE if limited == READ else READ, START, end),
            *(grant("part", limited, *one) for one in parts_of(end)[part]),
            m.AuthEnableRequest(),
        ):
            await ask(member, request)
        context = CallContext(token=await log_in(member, "user", "p"))
        for request, needed in requests_for(end):
            for place, wrap in PLACES.items():
                allowed = await is_allowed(ask(member, wrap(request), context=context))
                assert allowed == needed.isdisjoint(lacking), (place, request)
        assert await is_allowed(stream_range(member, get(START, end), context)) == (READ not in lacking)
        async with member.services.watch.open(context) as session:
            await session.submit(m.WatchRequest(create_request=m.WatchCreateRequest(key=START, range_end=end)))
            assert (await session.receive()).delivery.canceled == (READ in lacking)
