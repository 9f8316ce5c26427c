"""The rows of the growth table: one or more operations for each RPC, and the state that their cost may follow.

A request's work is proportional to the keys that it names and the size of its response. Other state adds only
logarithmic work, apart from each row's `grows_with`. docs/LIMITS.md names the exceptions that users meet most often.

Two thresholds also matter. A range at an earlier revision visits every key in the range if there have since been about
50,000 creations and deletions, a large deletion or a restart. A value of up to about 11 KB is loaded even if the
request needs only its key's revisions.
"""

from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

import h2.events
import pytest

from tests.growth.world import FEW, KEY, LEASE, MANY, RPC_BY_NAME, World, add_history, grant
from trioetcd.api import messages as m
from trioetcd.api.standby import Action, StandbyRequest

Step = tuple[str, Any]
"""The name of an RPC and its request, or a function that builds the request from the world."""


class Operation(NamedTuple):
    """`run` counts one call, and leaves the state as it found it."""

    rpc: str
    run: Callable[[World], Awaitable[None]]
    grows_with: tuple[str, ...] = ()


def _build(world: World, request: Any) -> object:
    return request(world) if callable(request) else request


def call(
    rpc: str,
    request: Any,
    *grows_with: str,
    user: str = "app",
    before: tuple[Step, ...] = (),
    after: tuple[Step, ...] = (),
) -> Operation:
    """A call that succeeds. The steps `before` and `after` it are not counted."""

    async def run(world: World) -> None:
        for name, step in before:
            await world.call(name, _build(world, step))
        await _counted_call(world, rpc, _build(world, request), user)
        for name, step in after:
            await world.call(name, _build(world, step))

    return Operation(rpc, run, grows_with)


async def _counted_call(world: World, rpc: str, request: object, user: str) -> None:
    async with world.counted():
        stream = world.open(rpc, user)
        stream.send(request, is_last=True)
        await stream.receive(RPC_BY_NAME[rpc].response)
        if rpc == "Observe":
            stream.cancel()
        else:
            await stream.wait_for(h2.events.StreamEnded)


def admin(rpc: str, request: Any, *grows_with: str, **steps: tuple[Step, ...]) -> Operation:
    return call(rpc, request, *grows_with, user="root", **steps)


def refused(rpc: str, request: Any, message: str, **steps: tuple[Step, ...]) -> Operation:
    """A call that one member can only refuse."""

    async def run(world: World) -> None:
        with pytest.raises(ConnectionError, match=message.replace(" ", "( |%20)")):
            await admin(rpc, request, **steps).run(world)

    return Operation(rpc, run)


# -- keys


def _txn(compare: m.Compare) -> m.TxnRequest:
    return m.TxnRequest([compare], [m.RequestOp(request_put=m.PutRequest(b"/app/written"))])


def _revision(world: World) -> int:
    return world.machine.store.revision


async def _compact(world: World) -> None:
    await world.call("Put", m.PutRequest(b"/app/written"))
    await _counted_call(world, "Compact", m.CompactionRequest(_revision(world), physical=True), "root")
    await add_history(world, range(world.history_keys))


_RESTORE: Final = ("Put", lambda world: m.PutRequest(KEY, world.value))
_IS_EMPTY: Final = m.Compare(target=m.CompareTarget.CREATE, key=MANY[0], range_end=MANY[1], create_revision=0)
_BY_CREATION: Final = {"sort_order": m.SortOrder.ASCEND, "sort_target": m.SortTarget.CREATE}
_ALL_DATA: Final = ("keys", "value size", "history", "keys per lease")


# -- watches


def _watch(build: Callable[[World], m.WatchCreateRequest], *grows_with: str, events: bool = False) -> Operation:
    """Create a watcher on a stream that has others, receive its past events, and cancel it."""

    async def run(world: World) -> None:
        await world.call("Put", m.PutRequest(b"/app/written"))
        async with world.counted():
            world.watches.send(m.WatchRequest(build(world)))
            created = await world.watches.receive(m.WatchResponse)
            assert not created.canceled
            if events:
                assert (await world.watches.receive(m.WatchResponse)).events
            world.watches.send(m.WatchRequest(cancel_request=m.WatchCancelRequest(created.watch_id)))
            while not (await world.watches.receive(m.WatchResponse)).canceled:
                pass

    return Operation("Watch", run, grows_with)


async def _progress(world: World) -> None:
    async with world.counted():
        world.watches.send(m.WatchRequest(progress_request=m.WatchProgressRequest()))
        assert (await world.watches.receive(m.WatchResponse)).watch_id == -1


async def _watch_stream(world: World) -> None:
    async with world.counted():
        stream = world.open("Watch", "app")
        stream.send(m.WatchRequest(m.WatchCreateRequest(*FEW)))
        assert not (await stream.receive(m.WatchResponse)).canceled
        stream.cancel()


# -- leases, locks and elections

_GRANT: Final = ("LeaseGrant", m.LeaseGrantRequest(100_000, 2))
_REVOKE: Final = ("LeaseRevoke", m.LeaseRevokeRequest(2))
_QUEUE: Final = b"/app/queue"
_CAMPAIGN: Final = ("Campaign", m.CampaignRequest(_QUEUE, LEASE, b"value"))
_LEAVE: Final = ("DeleteRange", m.DeleteRangeRequest(_QUEUE + b"/1"))


def _leader(world: World) -> m.LeaderKey:
    return m.LeaderKey(_QUEUE, _QUEUE + b"/1", _revision(world), LEASE)


# -- members


def _own_id(world: World) -> int:
    return world.machine.applied.conf_state.voters[0]


def _learner_id(world: World) -> int:
    return world.machine.applied.conf_state.learners[0]


_ADD_LEARNER: Final = ("MemberAdd", m.MemberAddRequest(["http://10.0.0.9:2380"], isLearner=True))
_REMOVE_LEARNER: Final = ("MemberRemove", lambda world: m.MemberRemoveRequest(_learner_id(world)))


async def _promote(world: World) -> None:
    promotion = refused("MemberPromote", lambda _: m.MemberPromoteRequest(_learner_id(world)), "in sync with leader")
    await world.call(*_ADD_LEARNER)
    await promotion.run(world)
    await world.call("MemberRemove", m.MemberRemoveRequest(_learner_id(world)))


# -- accounts

_ADD_USER: Final = ("UserAdd", m.AuthUserAddRequest("new", "password"))
_DELETE_USER: Final = ("UserDelete", m.AuthUserDeleteRequest("new"))
_ADD_ROLE: Final = ("RoleAdd", m.AuthRoleAddRequest("new"))
_DELETE_ROLE: Final = ("RoleDelete", m.AuthRoleDeleteRequest("new"))
_GIVE_ROLE: Final = ("UserGrantRole", m.AuthUserGrantRoleRequest("new", "common"))
_PERMIT: Final = ("RoleGrantPermission", grant("new", b"/new/"))


def _switch_auth(rpc: str) -> Operation:
    async def run(world: World) -> None:
        was_enabled = world.machine.auth.enabled
        await _counted_call(world, rpc, RPC_BY_NAME[rpc].request(), "root")
        if world.machine.auth.enabled != was_enabled:
            await world.log_in()
            undo = "AuthEnable" if was_enabled else "AuthDisable"
            await world.call(undo, RPC_BY_NAME[undo].request())
            await world.log_in()

    return Operation(rpc, run)


async def _authenticate(world: World) -> None:
    request = m.AuthenticateRequest("app", "password")
    is_enabled = world.machine.auth.enabled
    await (call("Authenticate", request) if is_enabled else refused("Authenticate", request, "not enabled")).run(world)


OPERATIONS: Final[dict[str, Operation]] = {
    "get": call("Range", m.RangeRequest(KEY), "value size"),
    "list": call("Range", m.RangeRequest(*FEW), "value size"),
    "list keys": call("Range", m.RangeRequest(*FEW, keys_only=True)),
    "list one page": call("Range", m.RangeRequest(*MANY, limit=10)),
    "count": call("Range", m.RangeRequest(*MANY, count_only=True)),
    "list keys at an earlier revision": call(
        "Range",
        lambda world: m.RangeRequest(*FEW, revision=_revision(world) - 1, keys_only=True),
        "history",
        before=(("DeleteRange", m.DeleteRangeRequest(KEY)),),
        after=(_RESTORE,),
    ),
    "find the oldest key": call("Range", m.RangeRequest(*FEW, limit=1, keys_only=True, **_BY_CREATION)),
    "find the oldest key of many": call("Range", m.RangeRequest(*MANY, limit=1, **_BY_CREATION), "keys"),
    "find the last key of many": call("Range", m.RangeRequest(*MANY, limit=1, sort_order=m.SortOrder.DESCEND)),
    "stream one page": call("RangeStream", m.RangeRequest(*MANY, limit=10)),
    "put": call("Put", m.PutRequest(KEY), after=(_RESTORE,)),
    "put with a lease": call("Put", m.PutRequest(KEY, lease=LEASE), after=(_RESTORE,)),
    "put after other accounts have changed": call(
        "Put", m.PutRequest(b"/app/written"), before=(_ADD_USER, _DELETE_USER, _ADD_ROLE, _PERMIT, _DELETE_ROLE)
    ),
    "delete": call("DeleteRange", m.DeleteRangeRequest(KEY), after=(_RESTORE,)),
    "delete a range": call("DeleteRange", m.DeleteRangeRequest(KEY, KEY + b"~"), after=(_RESTORE,)),
    "put if unchanged": call("Txn", _txn(m.Compare(m.CompareResult.GREATER, m.CompareTarget.MOD, KEY, mod_revision=1))),
    "put if present": call("Txn", _txn(m.Compare(m.CompareResult.GREATER, key=KEY, version=0))),
    "put if a range is unchanged": call(
        "Txn", _txn(m.Compare(m.CompareResult.LESS, m.CompareTarget.MOD, FEW[0], mod_revision=2**40, range_end=FEW[1]))
    ),
    "put if a range is empty": call("Txn", _txn(_IS_EMPTY)),
    "check if a range is empty": call("Txn", m.TxnRequest([_IS_EMPTY])),
    "watch a key": _watch(lambda _: m.WatchCreateRequest(KEY)),
    "watch a range": _watch(lambda _: m.WatchCreateRequest(*FEW)),
    "watch from the last revision": _watch(
        lambda world: m.WatchCreateRequest(b"/app/written", start_revision=_revision(world)), events=True
    ),
    "request progress": Operation("Watch", _progress, ("watchers",)),
    "open a watch stream": Operation("Watch", _watch_stream),
    "grant a lease": call(*_GRANT, after=(_REVOKE,)),
    "revoke a lease": call(
        *_REVOKE,
        before=(_GRANT, ("Put", lambda world: m.PutRequest(b"/app/gone", world.value, 2))),
    ),
    "renew a lease": call("LeaseKeepAlive", m.LeaseKeepAliveRequest(LEASE)),
    "get a lease": call("LeaseTimeToLive", m.LeaseTimeToLiveRequest(LEASE)),
    "get a lease with keys": call("LeaseTimeToLive", m.LeaseTimeToLiveRequest(LEASE, keys=True), "keys per lease"),
    "list leases": call("LeaseLeases", m.LeaseLeasesRequest(), "leases"),
    "lock": call("Lock", m.LockRequest(_QUEUE, LEASE), after=(_LEAVE,)),
    "unlock": call("Unlock", m.UnlockRequest(_QUEUE + b"/1"), before=(_CAMPAIGN,)),
    "campaign": call(*_CAMPAIGN, after=(_LEAVE,)),
    "proclaim": call("Proclaim", lambda world: m.ProclaimRequest(_leader(world)), before=(_CAMPAIGN,), after=(_LEAVE,)),
    "get the leader": call("Leader", m.LeaderRequest(_QUEUE), before=(_CAMPAIGN,), after=(_LEAVE,)),
    "observe": call("Observe", m.LeaderRequest(_QUEUE), before=(_CAMPAIGN,), after=(_LEAVE,)),
    "resign": call("Resign", lambda world: m.ResignRequest(_leader(world)), before=(_CAMPAIGN,)),
    "list members": call("MemberList", m.MemberListRequest()),
    "add a member": admin(*_ADD_LEARNER, after=(_REMOVE_LEARNER,)),
    "remove a member": admin(*_REMOVE_LEARNER, before=(_ADD_LEARNER,)),
    "update a member": admin(
        "MemberUpdate", lambda world: m.MemberUpdateRequest(_own_id(world), ["http://10.0.0.1:2380"])
    ),
    "promote a member": Operation("MemberPromote", _promote),
    "list alarms": call("Alarm", m.AlarmRequest()),
    "status": admin("Status", m.StatusRequest()),
    "move the leader": admin("MoveLeader", lambda world: m.MoveLeaderRequest(_own_id(world))),
    "downgrade": refused("Downgrade", m.DowngradeRequest(version="1.0"), "invalid downgrade target"),
    "standby status": admin("Standby", StandbyRequest(action=Action.STATUS)),
    "auth status": admin("AuthStatus", m.AuthStatusRequest()),
    "authenticate": Operation("Authenticate", _authenticate),
    "add a user": admin(*_ADD_USER, after=(_DELETE_USER,)),
    "delete a user": admin(*_DELETE_USER, before=(_ADD_USER,)),
    "get a user": admin("UserGet", m.AuthUserGetRequest("app"), "roles"),
    "list users": admin("UserList", m.AuthUserListRequest(), "users"),
    "change a password": admin(
        "UserChangePassword", m.AuthUserChangePasswordRequest("new", "x"), before=(_ADD_USER,), after=(_DELETE_USER,)
    ),
    "grant a role": admin(*_GIVE_ROLE, before=(_ADD_USER,), after=(_DELETE_USER,)),
    "revoke a role": admin(
        "UserRevokeRole",
        m.AuthUserRevokeRoleRequest("new", "common"),
        before=(_ADD_USER, _GIVE_ROLE),
        after=(_DELETE_USER,),
    ),
    "add a role": admin(*_ADD_ROLE, after=(_DELETE_ROLE,)),
    "delete a role": admin(*_DELETE_ROLE, before=(_ADD_ROLE,)),
    "get a role": admin("RoleGet", m.AuthRoleGetRequest("wide"), "grants"),
    "list roles": admin("RoleList", m.AuthRoleListRequest(), "roles"),
    "grant a permission": admin(*_PERMIT, before=(_ADD_ROLE,), after=(_DELETE_ROLE,)),
    "revoke a permission": admin(
        "RoleRevokePermission",
        m.AuthRoleRevokePermissionRequest("new", b"/new/", b"/new0"),
        before=(_ADD_ROLE, _PERMIT),
        after=(_DELETE_ROLE,),
    ),
    # These compact or read the history that the rows above have added.
    "compact": Operation("Compact", _compact, (*_ALL_DATA, "watchers", "watched ranges", "connections")),
    "defragment": admin("Defragment", m.DefragmentRequest(), *_ALL_DATA),
    "hash keys": admin("HashKV", m.HashKVRequest(), *_ALL_DATA, before=(_RESTORE,)),
    "hash": admin("Hash", m.HashRequest(), *_ALL_DATA, "leases"),
    "snapshot": admin("Snapshot", m.SnapshotRequest(), *_ALL_DATA, "leases", "users", "roles", "grants"),
    # These come last, because enabling authentication ends the anonymous watches that the other rows need.
    "enable auth": _switch_auth("AuthEnable"),
    "disable auth": _switch_auth("AuthDisable"),
}
