"""Work on many leases takes a few round trips, not one per lease."""

from contextlib import asynccontextmanager

import pytest
import trio
from trio.testing import MockClock

from tests.node.auth.auth_calls import ask, log_in, set_up
from tests.node.distance import distant_cluster
from tests.tools.proxy.rig import proxied, raw_client
from trioetcd.api import messages as m
from trioetcd.client import EtcdError

RTT_SECONDS = 0.05
ROUTES = ["leader", "follower", "proxy"]


@asynccontextmanager
async def connected(cluster, route):
    leader = await cluster.wait_leader()
    if route == "proxy":
        if leader is not (first := cluster.members[0]):  # the proxy's member; the limits do not cover a second hop
            await leader.client.call(m.MoveLeaderRequest(targetID=first.id))
            await trio.sleep(1)
        async with proxied(cluster, rtt=RTT_SECONDS) as client:
            yield client
    else:
        member = leader if route == "leader" else cluster.others(leader)[0]
        async with raw_client(await cluster.network.host("client").dial(member.client_url)) as client:
            yield client


async def grant(cluster, count, ttl):
    leader, leases = await cluster.wait_leader(), range(1, count + 1)
    for start in range(0, count, 2500):
        async with trio.open_nursery() as nursery:
            for lease in leases[start : start + 2500]:
                nursery.start_soon(ask, leader, m.LeaseGrantRequest(ID=lease, TTL=ttl))
    return leases


@asynccontextmanager
async def renewing(client, leases, token=None):
    """Send all renewals on one stream without waiting for responses, as Go's client does."""
    async with client.stream(m.LeaseKeepAliveRequest(ID=leases[0]), token, requires_leader=True) as stream:
        for lease in leases[1:]:
            stream.send(m.LeaseKeepAliveRequest(ID=lease))
        yield stream


async def renew(client, leases):
    async with renewing(client, leases) as stream:
        responses = [await stream.receive() for _ in leases]
    assert sorted(response.ID for response in responses) == sorted(leases)
    ttls = {response.ID: response.TTL for response in responses}
    return [ttls[lease] for lease in leases]


async def read_and_write(client, key):
    while True:
        await client.put(key, bytes(1000))
        await client.get("", prefix=True)


@pytest.mark.parametrize("route", ROUTES)
async def test_one_stream_keeps_ten_thousand_leases_alive(autojump_clock: MockClock, route):
    async with distant_cluster(3, RTT_SECONDS) as cluster, connected(cluster, route) as client:
        leases = await grant(cluster, 10_000, ttl=10)
        async with trio.open_nursery() as nursery:
            for number, member in enumerate(cluster.members):
                nursery.start_soon(read_and_write, member.client, f"key{number}")
            for _ in range(3):
                await trio.sleep(4)
                with trio.fail_after(1):
                    assert await renew(client, leases) == [10] * len(leases)
            nursery.cancel_scope.cancel()


BATCHES = 3  # the order of tasks changes the count of one batch by up to a quarter


class Iterations(trio.abc.Instrument):
    count = 0

    def before_io_wait(self, timeout):
        self.count += 1


@pytest.mark.parametrize("route", ROUTES)
async def test_a_large_batch_of_lease_renewals_takes_few_event_loop_iterations(autojump_clock: MockClock, route):
    """On a busy member an iteration takes milliseconds, so even 16 renewals per iteration would be too few."""
    async with distant_cluster(3, RTT_SECONDS) as cluster, connected(cluster, route) as client:
        counts = []
        for size in (1, 5000) * BATCHES:
            async with renewing(client, range(1, size + 1)) as stream:
                trio.lowlevel.add_instrument(iterations := Iterations())
                await trio.sleep(1)
                trio.lowlevel.remove_instrument(iterations)
                counts.append(iterations.count)
                with trio.fail_after(0.001):  # they have all arrived
                    assert [(await stream.receive()).ID for _ in range(size)] == [*range(1, size + 1)]
        assert sum(counts[1::2]) - sum(counts[::2]) < BATCHES * 5000 / 16


@pytest.mark.parametrize("route", ROUTES)
async def test_renewing_many_leases_clears_their_checkpoints_in_few_round_trips(autojump_clock: MockClock, route):
    options = {"lease_checkpoint_interval_seconds": 2}
    async with distant_cluster(3, RTT_SECONDS, **options) as cluster, connected(cluster, route) as client:
        leases = await grant(cluster, 200, ttl=60)
        await trio.sleep(3)
        stored = (await cluster.wait_leader()).parts.machine.leases.all.values()
        assert all(lease.remaining_ttl_seconds for lease in stored)
        dials = cluster.network.dials
        with trio.fail_after(0.7):
            assert await renew(client, leases) == [60] * len(leases)
        assert not any(lease.remaining_ttl_seconds for lease in stored)
        assert cluster.network.dials - dials < 10


@pytest.mark.parametrize("route", ROUTES)
async def test_many_expired_leases_are_revoked_in_few_round_trips(autojump_clock: MockClock, route):
    async with distant_cluster(3, RTT_SECONDS) as cluster, connected(cluster, route) as client:
        await ask(cluster.members[0], m.LeaseGrantRequest(ID=9999, TTL=60))
        leases = await grant(cluster, 900, ttl=2)
        await trio.sleep(2)
        dials = cluster.network.dials
        with trio.fail_after(2):
            assert await renew(client, [*leases, 9999, 1]) == [0] * len(leases) + [60, 0]
        assert len((await cluster.wait_leader()).parts.machine.leases) == 1
        assert cluster.network.dials - dials < 10


@pytest.mark.parametrize("route", ROUTES)
async def test_a_keep_alive_stream_delivers_earlier_responses_before_failing_with_permission_denied(
    autojump_clock: MockClock, route
):
    async with distant_cluster(3, RTT_SECONDS, bcrypt_cost=4) as cluster, connected(cluster, route) as client:
        leader = await cluster.wait_leader()
        await grant(cluster, 4, ttl=60)
        await ask(leader, m.PutRequest(key=b"secret", lease=3))
        await set_up(leader)
        alice = await log_in(leader, "alice", "apw")
        await trio.sleep(10)
        async with renewing(client, [1, 2, 3, 4], alice) as denied, renewing(client, [4, 1], alice) as other:
            assert [(await denied.receive()).ID for _ in range(2)] == [1, 2]
            with pytest.raises(EtcdError, match="permission denied"):
                await denied.receive()
            assert [(await other.receive()).TTL for _ in range(2)] == [60, 60]
        assert (await ask(leader, m.LeaseTimeToLiveRequest(ID=3), alice)).TTL <= 50


@pytest.mark.parametrize(
    "request_", [m.LeaseKeepAliveRequest(ID=1), m.LeaseTimeToLiveRequest(ID=1)], ids=["renewal", "ttl"]
)
@pytest.mark.parametrize("fault", ["killed", "frozen", "partitioned"])
async def test_a_forwarded_lease_request_is_retried_on_the_new_leader(autojump_clock: MockClock, fault, request_):
    async def call(member):
        assert (await ask(member, request_)).TTL > 0
        assert member.parts.leadership.lead != leader.id
        assert trio.current_time() - member.parts.leadership.elected_at <= 4 * RTT_SECONDS

    async with distant_cluster(5, RTT_SECONDS) as cluster:  # the leader of three would respond without a round
        await grant(cluster, 1, ttl=60)
        leader = await cluster.wait_leader()
        for follower in cluster.others(leader):
            await ask(follower, request_)  # opens the connection that the next call reuses
        async with trio.open_nursery() as nursery:
            for follower in cluster.others(leader):
                nursery.start_soon(call, follower)
            await trio.sleep(RTT_SECONDS)  # the leader has the calls, and is confirming its leadership
            if fault == "killed":
                await leader.kill()
            elif fault == "frozen":
                cluster.network.pause(leader.name)
            else:
                cluster.isolate(leader)
