"""A simulated member with a gRPC caller, and the kinds of state that it can be filled with."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from typing import Any, Final

import trio
from trio.testing import wait_all_tasks_blocked

from tests.harness.grpc_channel import Call, Channel
from tests.harness.work import Work, counting
from trioetcd.api import messages as m
from trioetcd.api.services import RPCS
from trioetcd.config.sources import BCRYPT_COST_MIN
from trioetcd.testing.cluster import MemoryCluster

RPC_BY_NAME: Final = {rpc.name: rpc for rpc in RPCS}
LEASE: Final = 1
KEY: Final = b"/app/few/0"
FEW: Final = (b"/app/few/", b"/app/few0")
"""A range with five keys."""
MANY: Final = (b"/app/many/", b"/app/many0")
"""A range that has at least twenty keys, and gets those of the state "keys"."""
_PASSWORD: Final = "password"


class World:
    """Calls are made as "root", or as "app", which may use the prefixes /app/ and /other/."""

    def __init__(self, cluster: MemoryCluster, nursery: trio.Nursery) -> None:
        self._cluster, self._nursery = cluster, nursery
        self.member = cluster.members[0]
        self.machine = self.member.parts.machine
        self.value = b"small"  # of the keys in `FEW`
        self.history_keys = 0
        self.work = Work()  # of the latest `counted` block
        self._tokens: dict[str, str] = {}

    async def start(self, *, auth: bool) -> None:
        self._channel = await self.connect()
        await self.call_all("RoleAdd", map(m.AuthRoleAddRequest, ("root", "app", "wide", "common")))
        await self.call_all("RoleGrantPermission", (grant("app", prefix) for prefix in (b"/app/", b"/other/")))
        await self.call_all("UserAdd", (m.AuthUserAddRequest(name, _PASSWORD) for name in ("root", "app")))
        roles = (("root", "root"), ("app", "app"), ("app", "wide"))
        await self.call_all("UserGrantRole", (m.AuthUserGrantRoleRequest(*pair) for pair in roles))
        if auth:
            await self.call("AuthEnable", m.AuthEnableRequest())
            await self.log_in()
        await self.call("LeaseGrant", m.LeaseGrantRequest(100_000, LEASE))
        await self.call_all("Put", (m.PutRequest(key, lease=LEASE) for key in (b"/app/leased", b"/other/leased")))
        await self.call_all("Put", (m.PutRequest(MANY[0] + b"%d" % number) for number in range(20)))
        await self.write_few()
        self.watches = self.open("Watch")
        self.lagging = self.open("Watch")

    async def log_in(self) -> None:
        self._tokens.clear()
        for name in ("root", "app") if self.machine.auth.enabled else ():
            self._tokens[name] = (await self.call("Authenticate", m.AuthenticateRequest(name, _PASSWORD), "")).token

    async def dial(self, url: str) -> trio.abc.Stream:
        return await self._cluster.network.host("client").dial(url)

    async def connect(self) -> Channel:
        channel = Channel(await self.dial(self.member.client_url))
        self._nursery.start_soon(channel.read)
        self._nursery.start_soon(channel.write)
        return channel

    def open(self, name: str, user: str = "root", channel: Channel | None = None) -> Call:
        token = [("token", self._tokens[user])] if user in self._tokens else []
        return (channel or self._channel).open(RPC_BY_NAME[name].grpc_path, *token)

    async def call(self, name: str, request: object, user: str = "root") -> Any:
        """Return the first response. Raises `ConnectionError` if there is an error instead."""
        call = self.open(name, user)
        call.send(request, is_last=True)
        return await call.receive(RPC_BY_NAME[name].response)

    async def call_all(self, name: str, requests: Iterable[object]) -> None:
        waiting = iter(requests)

        async def call_in_turn() -> None:
            for request in waiting:
                await self.call(name, request)

        async with trio.open_nursery() as nursery:
            for _ in range(20):
                nursery.start_soon(call_in_turn)

    async def write_few(self) -> None:
        for number in range(5):
            await self.call("Put", m.PutRequest(FEW[0] + b"%d" % number, self.value))

    @asynccontextmanager
    async def counted(self) -> AsyncIterator[None]:
        """Count the block, and the background work that follows it immediately. Values must come from the engine."""
        await wait_all_tasks_blocked()
        while self.machine.engine.weight:  # noqa: ASYNC110 # on virtual time
            await trio.sleep(0.01)
        self.machine.store.cache.clear()
        with counting() as self.work:
            yield
            await wait_all_tasks_blocked()


@asynccontextmanager
async def open_world(*, auth: bool, **settings: Any) -> AsyncIterator[World]:
    async with MemoryCluster(1, bcrypt_cost=BCRYPT_COST_MIN, **settings) as cluster, trio.open_nursery() as nursery:
        await trio.sleep(10)  # the listeners, and the entries that a new cluster writes
        world = World(cluster, nursery)
        await world.start(auth=auth)
        yield world
        nursery.cancel_scope.cancel()


def grant(role: str, prefix: bytes) -> m.AuthRoleGrantPermissionRequest:
    return m.AuthRoleGrantPermissionRequest(role, m.Permission(m.PermissionType.READWRITE, prefix, prefix[:-1] + b"0"))


async def watch(stream: Call, requests: Iterable[m.WatchCreateRequest]) -> None:
    for request in requests:
        stream.send(m.WatchRequest(request))
        response = await stream.receive(m.WatchResponse)
        assert response.created
        assert not response.canceled, response


async def _write(world: World, ops: list[m.RequestOp]) -> None:
    await world.call_all("Txn", (m.TxnRequest(success=ops[at : at + 20]) for at in range(0, len(ops), 20)))


def _puts(keys: Iterable[bytes], lease: int = 0) -> list[m.RequestOp]:
    return [m.RequestOp(request_put=m.PutRequest(key, lease=lease)) for key in keys]


# -- kinds of state: each function adds one item for each number


async def _keys(world: World, numbers: range) -> None:
    await _write(world, _puts(MANY[0] + b"x%d" % number for number in numbers))


async def _value_size(world: World, numbers: range) -> None:
    world.value = bytes(200 * numbers.stop)
    await world.write_few()


async def add_history(world: World, numbers: range) -> None:
    """Add earlier versions of `KEY`, and deleted keys before and between the keys that requests read."""
    world.history_keys = numbers.stop
    await world.call_all("Put", (m.PutRequest(KEY, world.value) for _ in numbers[::4]))
    for prefix in (FEW[0] + b"0-", MANY[0] + b"-"):
        await _write(world, _puts(prefix + b"%d" % number for number in numbers[::2]))
        await world.call("DeleteRange", m.DeleteRangeRequest(prefix, prefix[:-1] + b"."))


async def _watchers(world: World, numbers: range) -> None:
    """Add watchers of other keys, also on a stream whose progress request has to wait for a future revision."""
    await watch(world.watches, (m.WatchCreateRequest(b"/app/quiet/%d" % number) for number in numbers[::2]))
    await watch(world.lagging, (m.WatchCreateRequest(b"/app/quiet/", b"/app/quiet0") for _ in numbers[::2]))
    await watch(world.lagging, [m.WatchCreateRequest(b"/app/quiet", start_revision=1 << 40)])
    world.lagging.send(m.WatchRequest(progress_request=m.WatchProgressRequest()))


async def _watched_ranges(world: World, numbers: range) -> None:
    prefixes = (b"/app/%c%d" % (b"az"[number % 2], number) for number in numbers)
    await watch(world.lagging, (m.WatchCreateRequest(prefix + b"/", prefix + b"0") for prefix in prefixes))


async def _leases(world: World, numbers: range) -> None:
    await world.call_all("LeaseGrant", (m.LeaseGrantRequest(100_000, 1000 + number) for number in numbers))


async def _keys_per_lease(world: World, numbers: range) -> None:
    await _write(world, _puts((b"/%b/leased/%d" % ((b"app", b"other")[n % 2], n) for n in numbers), LEASE))


async def _users(world: World, numbers: range) -> None:
    names, options = [f"user-{number}" for number in numbers], m.UserAddOptions(no_password=True)
    await world.call_all("UserAdd", (m.AuthUserAddRequest(name, options=options) for name in names))
    await world.call_all("UserGrantRole", (m.AuthUserGrantRoleRequest(name, "common") for name in names))


async def _roles(world: World, numbers: range) -> None:
    """Add roles, which the caller has."""
    names = [f"role-{number}" for number in numbers]
    await world.call_all("RoleAdd", map(m.AuthRoleAddRequest, names))
    await world.call_all("UserGrantRole", (m.AuthUserGrantRoleRequest("app", name) for name in names))


async def _grants(world: World, numbers: range) -> None:
    """Add grants to one of the caller's roles."""
    await world.call_all("RoleGrantPermission", (grant("wide", b"/wide/%d/" % number) for number in numbers))


async def _connections(world: World, numbers: range) -> None:
    """Add connections, each with a watch stream."""
    for _ in numbers:
        await watch(world.open("Watch", channel=await world.connect()), [m.WatchCreateRequest(b"/app/quiet")])


STATES: Final[dict[str, Callable[[World, range], Awaitable[None]]]] = {
    "keys": _keys,
    "value size": _value_size,
    "history": add_history,
    "watchers": _watchers,
    "watched ranges": _watched_ranges,
    "leases": _leases,
    "keys per lease": _keys_per_lease,
    "users": _users,
    "roles": _roles,
    "grants": _grants,
    "connections": _connections,
}
