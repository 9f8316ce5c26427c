"""Clusters that span regions, with the timeouts that etcd recommends for their round-trip time."""

import re
from itertools import count

import pytest
import trio
from trio.testing import MockClock

from tests.node.distance import distant_cluster
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.simulation import simulate


class Traffic:
    """Writes and reads back through every running member in turn. Any error fails the test."""

    def __init__(self, cluster, rtt_seconds):
        self.members = list(cluster.members)
        self.written = []
        self.lock = trio.StrictFIFOLock()  # held during each round, so that a member can be taken out between rounds
        self._rtt_seconds = rtt_seconds

    async def run(self):
        for number in count():
            async with self.lock:
                writer, reader = (self.members[(number + one) % len(self.members)] for one in (0, 1))
                with trio.fail_after(10 * self._rtt_seconds):  # one election timeout
                    self.written.append((await writer.client.put("counter", str(number))).header.revision)
                    assert (await reader.client.get("counter")).kvs[0].value == b"%d" % number

    async def leave(self, member):
        async with self.lock:
            self.members.remove(member)


async def take_turns(members):
    holders = []

    async def hold(member):
        async with member.client.lock("lock"):
            holders.append(member)
            await trio.sleep(0.5)
            assert holders[-1] is member

    async with trio.open_nursery() as nursery:
        for member in members:
            nursery.start_soon(hold, member)
    assert len(holders) == len(members)


async def restart_each(cluster, traffic):
    for member in cluster.members:
        await traffic.leave(member)
        await member.stop()
        await member.start()
        traffic.members.append(member)
        await trio.sleep(2)


async def replace_leader(cluster, traffic):
    """The new member needs a snapshot, because the start of the log has been compacted."""
    old = await cluster.wait_leader()
    other = cluster.others(old)[0]
    await traffic.leave(old)
    await old.stop()
    await cluster.remove_member(old, through=other.client)
    new = await cluster.add_member(is_learner=True, through=other.client)
    await cluster.promote_member(new, through=other.client)
    await cluster.wait_for(lambda: not new.parts.membership.is_learner, "the new member to apply its promotion")
    assert len((await new.client.get("large/", prefix=True)).kvs) == 4
    traffic.members.append(new)
    assert re.search(rb"^etcd_network_snapshot_receive_success\S* [1-9]", new.view.metrics_text(), re.MULTILINE)


@pytest.mark.parametrize("rtt_ms", [50, 150])
@pytest.mark.parametrize("size", [3, 5])
def test_restarts_and_leader_replacement_succeed_under_load_across_regions(size, rtt_ms):
    simulate(operate, size, rtt_ms)


async def operate(size, rtt_ms):
    settings = {"heartbeat_interval_ms": rtt_ms, "election_timeout_ms": 10 * rtt_ms}
    settings |= {"snapshot_count": 20, "snapshot_catchup_entries": 15}
    async with distant_cluster(size, rtt_ms / 1000, **settings) as cluster:
        for number in range(4):
            await cluster.client.put(f"large/{number}", bytes(1_000_000))
        traffic = Traffic(cluster, rtt_ms / 1000)
        async with cluster.client.watch("counter") as watch:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(traffic.run)
                term = (await cluster.wait_leader()).parts.leadership.term
                await take_turns(cluster.members)
                assert (await cluster.wait_leader()).parts.leadership.term == term
                await restart_each(cluster, traffic)
                await replace_leader(cluster, traffic)
                await take_turns(cluster.members)
                async with traffic.lock:
                    nursery.cancel_scope.cancel()
            with trio.fail_after(10):
                assert [(await anext(watch)).kv.mod_revision for _ in traffic.written] == traffic.written
        await cluster.wait_converged()


@pytest.mark.parametrize(("route", "round_trips"), [("leader", 1), ("follower", 2)])
async def test_a_request_takes_one_round_trip_via_the_leader_and_two_via_a_follower(
    autojump_clock: MockClock, route, round_trips
):
    async with distant_cluster(3, 0.15, heartbeat_interval_ms=150, election_timeout_ms=1500) as cluster:
        leader = await cluster.wait_leader()
        client = (leader if route == "leader" else cluster.others(leader)[0]).client
        lease = await client.lease_grant(60)
        for call in (lambda: client.put("a", "1"), lambda: client.get("a"), lambda: client.lease_keep_alive(lease.ID)):
            with trio.fail_after(0.15 * (round_trips + 0.1)):
                await call()
        with trio.fail_after(0.001):
            await client.get("a", serializable=True)


@pytest.mark.parametrize("far_rank", [0, 1])
async def test_a_stopping_leader_hands_over_to_the_nearer_follower(autojump_clock, far_rank):
    far = None

    async def deliver(arrive):
        await trio.sleep(0.05)
        arrive()

    def transit(source, target, arrive):
        if far is not None and far.name in (source, target):
            nursery.start_soon(deliver, arrive)
        else:
            arrive()

    cluster = MemoryCluster(3)
    cluster.network.transit = transit
    async with trio.open_nursery() as nursery, cluster:
        leader = await cluster.wait_leader()
        far = sorted(cluster.others(leader), key=lambda member: member.id)[far_rank]
        await trio.sleep(10)
        await leader.stop()
        assert await cluster.wait_leader() is not far
