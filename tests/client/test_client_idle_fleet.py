"""What hundreds of idle clients cost a cluster, and what a limit, a failover or a new password costs them."""

from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from random import Random

import pytest
import trio

from tests.node.auth.auth_calls import ask, log_in, set_up
from tests.node.limits.limited import limited
from tests.tools.proxy.rig import PROXY_URL, proxied
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.client import AuthFailed, connect
from trioetcd.client.blocks import background
from trioetcd.node.service.auth import AuthService
from trioetcd.node.service.cluster import ClusterService

CLIENTS = 300
TTL = 30
SECONDS = 30
RENEWALS, CHECKS = 3 * SECONDS // TTL, SECONDS // 10
"""For each client and phase."""
READS = 5 * SECONDS


class Fleet:
    """Each client has a mirror and holds a lock. All of them first use the same member, or the proxy in front of it."""

    def __init__(self, world, urls):
        self.world, self.cluster, self._urls = world, world.cluster, urls
        self.members, self.mirrors, self.locks = [*world.cluster.members], [], []
        self.acts_as_etcd, self.ended = False, 0

    def connect(self, number):
        options = {"transport": "grpc", "credentials": ("alice", "apw"), "random": Random(number)}
        return connect(self._urls, open_stream=lambda to: self.cluster.network.dial("client", to.url), **options)

    async def stay_idle(self, number, *, task_status):
        async with self.connect(number) as client:
            lock = client.lock(f"a/lock-{number}", ttl=TTL)
            await lock.acquire()
            self.locks.append(lock)
            with pytest.raises(AuthFailed):  # noqa: PT012 # it interrupts the block
                async with client.mirror("a/config") as mirror:
                    self.mirrors.append(mirror)
                    task_status.started()
                    await trio.sleep_forever()
            self.ended += 1
            await trio.sleep_forever()

    async def cost_of_phase(self):
        """Return the requests that the running members receive, and the reloads of mirrors, per client."""

        def count():
            clients = [one for member in self.members for one in member.parts.clients.all()]
            loads = Counter(reloads=sum(mirror._loads for mirror in self.mirrors))
            return sum((Counter(one.calls) for one in clients), loads)

        before = count()
        await trio.sleep(SECONDS)
        assert self.ended or not any(lock.lost for lock in self.locks)
        assert self.ended or not any(mirror.is_stale for mirror in self.mirrors)
        cost = Counter({name: number / len(self.mirrors) for name, number in (count() - before).items()})
        print(dict(cost))  # noqa: T201 # shown by `-s`
        return cost

    async def administer(self, request):
        await ask(self.members[0], request, await log_in(self.members[0], "root", "rpw"))


@asynccontextmanager
async def fleet_of(folder, route, size):
    async with (
        limited(folder, size=3, election_timeout_ms=2000, heartbeat_interval_ms=200) as world,
        AsyncExitStack() as stack,
    ):
        cluster = world.cluster
        if not cluster.members[0].is_leader:
            await ask(await cluster.wait_leader(), m.MoveLeaderRequest(cluster.members[0].id))
        await set_up(cluster.members[0])
        if route == "proxy":
            await stack.enter_async_context(proxied(cluster))
        fleet = Fleet(world, [PROXY_URL] if route == "proxy" else [member.client_url for member in cluster.members])
        async with background() as nursery:
            for number in range(size):
                await nursery.start(fleet.stay_idle, number)
                await trio.sleep(10 / size)  # so that some check meets every moment of a failover
            yield fleet


def excess(cost, **bounds):
    """A phase may include one more periodic request of a few clients."""
    return {name: number for name, number in cost.items() if number > bounds.get(name, 0) * 1.1}


async def under_a_rate_limit(fleet, route):
    """Alice may not read the key with which clients probe through a proxy, so each check there sends two reads."""

    async def read():
        for _ in range(READS):
            with trio.fail_after(0.1):
                await client.get("a/config")
            await trio.sleep(0.15)

    async with fleet.connect(-1) as client:
        await client.get("a/config")
        await fleet.world.limit("users: {alice: {calls-per-second: 20}}")
        async with background() as nursery:
            nursery.start_soon(read)
            cost = await fleet.cost_of_phase()
    await fleet.world.limit("")
    cost["Range"] -= READS / len(fleet.mirrors)
    probes = {"MemberList": CHECKS} if route == "direct" else {"Range": 2 * CHECKS}
    assert excess(cost, LeaseKeepAlive=RENEWALS, **probes) == {}


async def across_a_failover(fleet, route):
    """A mirror reloads only if its own connection breaks."""
    await fleet.administer(m.AuthRoleGrantPermissionRequest("r", m.Permission(m.PermissionType.READ, b"health")))
    fleet.members.pop(0).power_off()
    cost = await fleet.cost_of_phase()
    assert (cost.pop("reloads", 0), cost["Authenticate"]) == (1 if route == "direct" else 0, 0)
    assert cost.total() <= 15
    await fleet.administer(m.PutRequest(key=b"a/config", value=b"new"))
    probes = {"MemberList" if route == "direct" else "Range": CHECKS}
    assert excess(await fleet.cost_of_phase(), LeaseKeepAlive=RENEWALS, **probes) == {}
    assert all(mirror["a/config"] == b"new" for mirror in fleet.mirrors)


async def after_a_changed_password_on_etcd(fleet, route):
    """Open watches and renewals continue there. Each client logs in at most once, and keeps its lock."""
    fleet.acts_as_etcd = True
    probes = {"MemberList": 2 * CHECKS + 1} if route == "direct" else {"Range": CHECKS}
    assert excess(await fleet.cost_of_phase(), LeaseKeepAlive=RENEWALS, Authenticate=1, **probes) == {}
    assert excess(await fleet.cost_of_phase(), LeaseKeepAlive=RENEWALS, **probes) == {}
    fleet.acts_as_etcd = False
    assert not fleet.ended


async def after_a_changed_password(fleet, _):
    """Members cancel the user's watches, so each mirror raises. The clients then fall silent."""
    await fleet.administer(m.AuthUserChangePasswordRequest(name="alice", password="new"))
    cost = await fleet.cost_of_phase()
    assert fleet.ended == len(fleet.mirrors)
    assert (cost["Authenticate"] <= 5, cost.total() <= 15, cost["reloads"]) == (True, True, 0)
    assert await fleet.cost_of_phase() == {}


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("route", ["direct", "proxy"])
async def test_idle_clients_cost_a_bounded_number_of_requests(autojump_clock, tmp_path, monkeypatch, route):
    def refuse_as_etcd(service, name, kind):
        async def serve(*arguments, original=getattr(service, name)):  # noqa: B008 # bound before it is replaced
            if any(one.acts_as_etcd for one in fleets):
                raise ApiError.of(kind)
            return await original(*arguments)

        monkeypatch.setattr(service, name, serve)

    fleets = []
    refuse_as_etcd(ClusterService, "member_list", ErrorKind.INVALID_AUTH_TOKEN)  # trioetcd does not check that token
    refuse_as_etcd(AuthService, "authenticate", ErrorKind.AUTH_FAILED)
    async with fleet_of(tmp_path, route, CLIENTS) as fleet:
        fleets.append(fleet)
        for phase in (
            under_a_rate_limit,
            across_a_failover,
            after_a_changed_password_on_etcd,
            after_a_changed_password,
        ):
            await phase(fleet, route)
