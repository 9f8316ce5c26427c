"""Leases during leader failures expire on time and atomically, never early, and all members agree."""

from collections.abc import Awaitable, Callable
from functools import partial

import pytest
import trio
from trio.testing import MockClock

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.frontend.keep_alive_call import renew_once
from trioetcd.node.calls import ANYONE
from trioetcd.scheduling.fairness.flows import current_flow
from trioetcd.storage.internal_ops import LeaseExpired, LeasesRemaining
from trioetcd.storage.requests import RaftRequest
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

REQUEST_SECONDS = 7.0
ELECTION_SECONDS = 1.0
SLACK_SECONDS = 1.5  # the 500 ms expiry check, plus the commit latency


async def grant(member: MemoryMember, lease_id: int, ttl: int) -> None:
    await member.services.lease.lease_grant(m.LeaseGrantRequest(ID=lease_id, TTL=ttl), ANYONE)


async def keep_alive(member: MemoryMember, lease_id: int) -> int:
    return (await renew_once(member.services.lease.lease_keep_alive, m.LeaseKeepAliveRequest(ID=lease_id), ANYONE)).TTL


async def time_to_live(member: MemoryMember, lease_id: int) -> m.LeaseTimeToLiveResponse:
    return await member.services.lease.lease_time_to_live(m.LeaseTimeToLiveRequest(ID=lease_id, keys=True), ANYONE)


async def leases(member: MemoryMember) -> list[int]:
    return [one.ID for one in (await member.services.lease.lease_leases(m.LeaseLeasesRequest(), ANYONE)).leases]


async def put(member: MemoryMember, key: bytes, lease_id: int) -> None:
    await member.services.kv.put(m.PutRequest(key=key, value=b"v", lease=lease_id), ANYONE)


async def has_key(member: MemoryMember, key: bytes) -> bool:
    return bool((await member.services.kv.range(m.RangeRequest(key=key), ANYONE)).kvs)


def is_gone(cluster: MemoryCluster, lease_id: int) -> bool:
    """True if no running member has the lease."""
    return all(lease_id not in member.parts.machine.leases for member in cluster.running)


def is_gone_somewhere(cluster: MemoryCluster, lease_id: int) -> bool:
    """True if a running member has applied the lease's revocation."""
    return any(lease_id not in member.parts.machine.leases for member in cluster.running)


async def message_of(call: Callable[[], Awaitable[object]]) -> str:
    with pytest.raises(ApiError) as caught:
        await call()
    return caught.value.message


async def test_a_lease_can_be_renewed_through_any_member_and_expires_on_time(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        await grant(leader, 7, 10)
        await put(leader, b"a", 7)
        await cluster.wait_converged()
        for member in cluster.members:
            await trio.sleep(5)
            assert await keep_alive(member, 7) == 10
        kept_at = trio.current_time()
        await trio.sleep(8.5)
        for member in cluster.members:
            response = await time_to_live(member, 7)
            assert (response.TTL, response.grantedTTL, response.keys) == (1, 10, [b"a"]), member.name
            assert await leases(member) == [7]
        await cluster.wait_for(lambda: is_gone_somewhere(cluster, 7), "the lease to expire")
        assert 10 <= trio.current_time() - kept_at < 10 + SLACK_SECONDS
        for member in cluster.members:
            assert await keep_alive(member, 7) == 0
            assert (await time_to_live(member, 7)).TTL == -1
            assert not await has_key(member, b"a")
            assert await leases(member) == []
        await cluster.wait_converged()
        assert leader.parts.lessor.status().expired == 1


async def test_a_leader_change_resets_the_ttl(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        old = await cluster.wait_leader()
        await grant(old, 7, 10)
        await trio.sleep(8)
        await old.kill()
        new = await cluster.wait_leader()
        elected_at = trio.current_time()
        assert (await time_to_live(new, 7)).TTL == 10
        await cluster.wait_for(lambda: is_gone_somewhere(cluster, 7), "the lease to expire")
        since = trio.current_time() - elected_at
        assert 10 <= since < 10 + ELECTION_SECONDS + SLACK_SECONDS


async def test_checkpointed_leases_expire_despite_leader_changes(autojump_clock: MockClock) -> None:
    """Without checkpoints, the first lease would never expire, because each leader would reset its TTL."""
    async with MemoryCluster(3, lease_checkpoint_interval_seconds=5.0) as cluster:
        leader = await cluster.wait_leader()
        await grant(leader, 7, 30)
        await grant(leader, 8, 30)
        granted_at = trio.current_time()
        for number in range(3):
            await trio.sleep(8)
            leader = await cluster.wait_leader()
            assert await keep_alive(cluster.members[number], 8) == 30
            kept_at = trio.current_time()
            await (leader.stop() if number == 1 else leader.kill())
            await cluster.wait_leader()
            await leader.start()
            await cluster.wait_converged()
        await cluster.wait_for(lambda: is_gone_somewhere(cluster, 7), "the lease to expire", timeout_seconds=20)
        assert 30 <= trio.current_time() - granted_at < 50
        await trio.sleep_until(kept_at + 29.9)
        assert not is_gone_somewhere(cluster, 8)


async def test_a_keep_alive_clears_the_checkpointed_ttl(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, lease_checkpoint_interval_seconds=5.0) as cluster:
        leader = await cluster.wait_leader()
        await grant(leader, 7, 30)
        await trio.sleep(29)
        assert leader.parts.machine.leases.all[7].remaining_ttl_seconds == 10  # the floor
        follower = cluster.others(leader)[0]
        assert await keep_alive(follower, 7) == 30
        kept_at = trio.current_time()
        await leader.kill()
        await cluster.wait_leader()
        await cluster.wait_for(lambda: is_gone_somewhere(cluster, 7), "the lease to expire", timeout_seconds=60)
        assert trio.current_time() - kept_at >= 30


async def test_a_busy_clients_keep_alive_does_not_overtake_the_checkpoint_that_it_clears(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(1, lease_checkpoint_interval_seconds=10.0) as cluster:
        member = await cluster.wait_leader()
        await grant(member, 7, 30)
        await trio.sleep(7)
        member.stall_disk()
        token = current_flow.set(member.parts.clients.open_flow("10.9.9.9"))
        async with trio.open_nursery() as nursery:
            for key in (b"being synced", b"waiting before the checkpoint"):
                nursery.start_soon(put, member, key, 0)
                await trio.sleep(2)
            assert member.parts.lessor.is_checkpointed(member.parts.machine.leases.all[7])
            nursery.start_soon(keep_alive, member, 7)
            await trio.sleep(0.1)
            nursery.start_soon(member.services.kv.put, m.PutRequest(b"fills the entry", bytes(1 << 20)), ANYONE)
            await trio.sleep(0.1)
            member.release_disk()
        current_flow.reset(token)
        kept_at = trio.current_time()
        await member.kill()
        await member.start()
        await trio.sleep_until(kept_at + 29)
        assert not is_gone(cluster, 7)


async def test_a_leader_with_a_stalled_disk_does_not_expire_a_lease_renewed_by_its_successor(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(3, disk_seconds=0.02) as cluster:
        old = await cluster.wait_leader()
        await grant(old, 7, 5)
        await put(old, b"a", 7)
        old.stall_disk()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(message_of, lambda: put(old, b"b", 0))  # an entry to persist
            others = cluster.others(old)
            await cluster.wait_for(lambda: any(one.is_leader for one in others), "a new leader")
            new = next(one for one in others if one.is_leader)
            assert await keep_alive(old, 7) == 5
            for number in range(8):
                assert await keep_alive(others[number % 2], 7) == 5
                await trio.sleep(2)
            assert not old.is_leader
            old.release_disk()
        for _ in range(5):
            assert await keep_alive(old, 7) == 5
            await trio.sleep(2)
        assert await has_key(new, b"a")


async def test_lease_expiries_and_checkpoints_from_an_earlier_term_are_rejected(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        old = await cluster.wait_leader()
        await grant(old, 7, 60)
        term = old.parts.leadership.term
        others = cluster.others(old)
        cluster.isolate(old)
        await cluster.wait_for(lambda: any(one.is_leader for one in others), "a new leader")
        cluster.heal()
        new = await cluster.wait_leader()
        await cluster.wait_converged()
        half = LeasesRemaining(term=term, checkpoints=[m.LeaseCheckpoint(ID=7, remaining_TTL=1)])
        for op in (LeaseExpired(term=term, lease_id=7), half):
            for member in cluster.members:
                outcome = await message_of(partial(member.parts.proposals.submit, RaftRequest(op)))
                assert outcome == ErrorKind.NOT_LEADER.message
        assert (await time_to_live(new, 7)).grantedTTL == 60
        await cluster.wait_converged()


async def test_an_isolated_leader_renews_no_lease(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        old = await cluster.wait_leader()
        await grant(old, 7, 60)
        others = cluster.others(old)
        cluster.isolate(old)
        before = trio.current_time()
        assert await message_of(lambda: keep_alive(old, 7)) == ErrorKind.NO_LEADER.message
        assert trio.current_time() - before == pytest.approx(REQUEST_SECONDS)
        assert await message_of(lambda: time_to_live(old, 7)) == ErrorKind.NO_LEADER.message
        assert await leases(old) == [7]
        assert await keep_alive(others[0], 7) == 60
        cluster.heal()
        assert await keep_alive(old, 7) == 60


async def test_a_keep_alive_waits_for_the_next_leader(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        old = await cluster.wait_leader()
        await grant(old, 7, 60)
        await cluster.wait_converged()
        asked, other = cluster.others(old)
        cluster.partition([cluster.members.index(old)], [cluster.members.index(one) for one in (asked, other)])
        assert await keep_alive(asked, 7) == 60  # the old leader does not respond, but the next one does


async def test_lease_expiry_is_suspended_while_the_cluster_has_no_quorum(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        await grant(leader, 7, 5)
        await put(leader, b"a", 7)
        await cluster.wait_converged()
        for member in cluster.others(leader):
            await member.kill()
        await trio.sleep(60)
        assert 7 in leader.parts.machine.leases
        await cluster.start_all()
        new = await cluster.wait_leader()
        assert await keep_alive(new, 7) == 5
        assert await has_key(new, b"a")


async def test_an_expired_lease_cannot_be_renewed(autojump_clock: MockClock) -> None:
    """Between expiry and revocation, a keep-alive waits and then reports that the lease is gone."""
    async with MemoryCluster(1) as cluster:
        (leader,) = cluster.members
        await grant(leader, 7, 5)
        timer = leader.parts.lessor.find(7)
        assert timer is not None
        await trio.sleep_until(timer.expires_at)
        assert 7 in leader.parts.machine.leases
        assert (await time_to_live(leader, 7)).TTL == 0
        assert await keep_alive(leader, 7) == 0
        assert 7 not in leader.parts.machine.leases


async def test_mass_lease_expiry_is_rate_limited_and_does_not_block_puts(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        (leader,) = cluster.members
        async with trio.open_nursery() as nursery:
            for number in range(1, 2001):
                nursery.start_soon(grant, leader, number, 10)
        await trio.sleep(9.9)
        left = [len(leader.parts.machine.leases)]
        while left[-1]:
            await trio.sleep(0.5)
            await put(leader, b"k", 0)
            left.append(len(leader.parts.machine.leases))
            assert left[-2] - left[-1] <= 500
        assert len(left) <= 7
