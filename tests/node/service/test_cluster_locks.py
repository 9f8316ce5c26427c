"""Locks during leader failures, disconnects and lease expiry have one holder at a time, in order, with a lease."""

from collections.abc import Callable
from functools import partial
from operator import attrgetter

import pytest
import trio
from trio.testing import MockClock

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError
from trioetcd.client import Unavailable
from trioetcd.node.calls import ANYONE
from trioetcd.node.service.concurrency import LEAVE_SECONDS
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

EXPIRED = "mutex: session is expired"
SLACK_SECONDS = 1.5  # the 500 ms expiry check, plus the commit latency


async def grant(member: MemoryMember, lease: int, ttl: int = 60) -> None:
    await member.services.lease.lease_grant(m.LeaseGrantRequest(ID=lease, TTL=ttl), ANYONE)


async def revoke(member: MemoryMember, lease: int) -> None:
    await member.services.lease.lease_revoke(m.LeaseRevokeRequest(ID=lease), ANYONE)


async def lock(member: MemoryMember, lease: int) -> m.LockResponse:
    return await member.services.lock.lock(m.LockRequest(name=b"l", lease=lease), ANYONE)


async def unlock(member: MemoryMember, lease: int) -> None:
    await member.services.lock.unlock(m.UnlockRequest(key=b"l/%x" % lease), ANYONE)


def line_at(member: MemoryMember, revision: int = 0) -> list[bytes]:
    """Return the queued keys in order, at a revision or in a member's applied state."""
    found = member.parts.machine.store.range(m.RangeRequest(key=b"l/", range_end=b"l0", revision=revision))
    return [one.key for one in sorted(found.kvs, key=attrgetter("create_revision"))]


class Turns:
    """The lock's holders in order, or the errors that the callers received."""

    def __init__(self, cluster: MemoryCluster, nursery: trio.Nursery) -> None:
        self.told: list[int | tuple[int, str]] = []
        self._cluster = cluster
        self._nursery = nursery

    async def wait(self, member: MemoryMember, lease: int) -> None:
        """Request the lock through a member, and return once the request is queued."""
        self._nursery.start_soon(self._ask, member, lease)
        await self._cluster.wait_for(
            lambda: b"l/%x" % lease in line_at(member), f"lease {lease:x} to join the lock queue"
        )

    async def expect(self, *told: int | tuple[int, str]) -> None:
        """Wait for these acquisitions, and check that no others follow."""
        await self._cluster.wait_for(lambda: len(self.told) >= len(told), f"the lock results {told}")
        await trio.sleep(0.5)
        assert self.told == list(told)

    async def _ask(self, member: MemoryMember, lease: int) -> None:
        try:
            response = await lock(member, lease)
        except ApiError as error:
            self.told.append((lease, error.message))
        else:
            assert response.key == b"l/%x" % lease
            self.told.append(lease)


async def test_a_lock_is_granted_in_fifo_order_across_raft_leader_failures(autojump_clock: MockClock) -> None:
    async with MemoryCluster(5) as cluster, trio.open_nursery() as nursery:
        first = await cluster.wait_leader()
        stays, *others = cluster.others(first)
        turns = Turns(cluster, nursery)
        for lease in (1, 2, 3, 4):
            await grant(stays, lease)
        await turns.wait(first, 1)
        for lease in (2, 3, 4):
            await turns.wait(stays, lease)
        await turns.expect(1)
        await first.kill()
        second = await cluster.wait_leader()
        await turns.expect(1)
        await unlock(stays, 1)
        await turns.expect(1, 2)
        if second is not stays:
            await second.kill()
            await first.start()
            await cluster.wait_leader()
        await unlock(others[0] if others[0].is_running else first, 2)
        await turns.expect(1, 2, 3)
        await unlock(stays, 3)
        await turns.expect(1, 2, 3, 4)
        await cluster.wait_converged()


async def test_the_lock_passes_to_the_next_waiter_when_the_lease_of_the_holder_expires(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(3) as cluster, trio.open_nursery() as nursery:
        leader = await cluster.wait_leader()
        here, there = cluster.others(leader)
        await grant(here, 1, ttl=10)
        await grant(here, 2)
        turns = Turns(cluster, nursery)
        await turns.wait(here, 1)
        granted_at = trio.current_time()
        await turns.wait(there, 2)
        await trio.sleep(8)
        await leader.kill()  # the next leader resets the lease to its full TTL
        await turns.expect(1)
        await cluster.wait_leader()
        await trio.sleep(8)
        await turns.expect(1)
        await turns.expect(1, 2)
        assert trio.current_time() - granted_at >= 18


async def test_a_waiter_with_an_expired_lease_never_gets_the_lock(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster, trio.open_nursery() as nursery:
        await cluster.wait_leader()
        turns = Turns(cluster, nursery)
        member = cluster.members[0]
        for lease, ttl in ((1, 60), (2, 5), (3, 60)):
            await grant(member, lease, ttl=ttl)
            await turns.wait(member, lease)
        await trio.sleep(5 + SLACK_SECONDS + 1)
        assert set(line_at(member)) == {b"l/1", b"l/3"}
        await turns.expect(1)
        await unlock(member, 1)
        await cluster.wait_for(lambda: len(turns.told) == 3, "all three lock calls to return")
        assert set(turns.told) == {1, (2, EXPIRED), 3}
        with pytest.raises(ApiError, match="requested lease not found"):
            await lock(member, 2)


async def test_a_recreated_lock_key_queues_as_a_new_waiter(autojump_clock: MockClock) -> None:
    """The waiter had the first key's position. The second key is queued after those created in between."""
    async with MemoryCluster(3) as cluster, trio.open_nursery() as nursery:
        await cluster.wait_leader()
        turns = Turns(cluster, nursery)
        member, other, _ = cluster.members
        for lease in (1, 2):
            await grant(member, lease)
            await turns.wait(member, lease)
        await revoke(member, 2)
        await grant(member, 2)
        await turns.wait(other, 2)
        await unlock(member, 1)
        await cluster.wait_for(lambda: len(turns.told) == 3, "all three lock calls to return")
        assert turns.told[0] == 1
        assert set(turns.told[1:]) == {2, (2, EXPIRED)}
        assert set(line_at(member)) == {b"l/2"}


@pytest.mark.parametrize("after_seconds", [0.1, 2.0])
async def test_a_disconnected_waiter_leaves_the_queue(autojump_clock: MockClock, after_seconds: float) -> None:
    async with MemoryCluster(3) as cluster, trio.open_nursery() as nursery:
        await cluster.wait_leader()
        turns = Turns(cluster, nursery)
        member = cluster.members[0]
        for lease in (1, 2, 3):
            await grant(member, lease)
        await turns.wait(member, 1)
        async with trio.open_nursery() as leaver:
            leaver.start_soon(member.client.call, m.LockRequest(name=b"l", lease=2))
            await cluster.wait_for(lambda: b"l/2" in line_at(member), "the waiter's key to be created")
            await turns.wait(member, 3)
            await trio.sleep(after_seconds)
            assert set(line_at(member)) == {b"l/1", b"l/2", b"l/3"}
            leaver.cancel_scope.cancel()
        await trio.sleep(1)
        assert set(line_at(member)) == {b"l/1", b"l/3"}
        await unlock(member, 1)
        await turns.expect(1, 3)


async def test_a_cancelled_lock_call_returns_in_bounded_time_without_a_quorum(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster, trio.open_nursery() as nursery:
        await cluster.wait_leader()
        turns = Turns(cluster, nursery)
        member = cluster.members[0]
        for lease in (1, 2):
            await grant(member, lease)
        await turns.wait(member, 1)
        cancelled_at = []
        with trio.move_on_after(2):
            async with trio.open_nursery() as callers:
                callers.start_soon(lock, member, 2)
                await trio.sleep(1)
                cluster.isolate(member)
                cancelled_at.append(trio.current_time() + 1)
        assert trio.current_time() - cancelled_at[0] <= LEAVE_SECONDS
        cluster.heal()
        await trio.sleep(62)  # the key that it could not delete expires with the lease
        assert line_at(member) == []


async def test_stopping_a_member_removes_its_waiters_from_the_lock_queue(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster, trio.open_nursery() as nursery:
        await cluster.wait_leader()
        turns = Turns(cluster, nursery)
        member, other, _ = cluster.members
        for lease in (1, 2):
            await grant(other, lease)
        await turns.wait(other, 1)

        async def wait_in_vain() -> None:
            with pytest.raises(Unavailable):
                await member.client.call(m.LockRequest(name=b"l", lease=2))

        nursery.start_soon(wait_in_vain)
        await cluster.wait_for(lambda: b"l/2" in line_at(other), "the waiter's key to be created")
        await member.stop()
        await cluster.wait_for(
            lambda: set(line_at(other)) == {b"l/1"}, "the waiter to leave the queue", timeout_seconds=2
        )


async def test_a_lock_never_has_more_than_one_holder_while_leaders_fail(autojump_clock: MockClock) -> None:
    """Workers on all members retry after errors, while leaders are killed and isolated.

    A holder is first in the queue at the revision of its response, and no earlier holder is still queued. A holder may
    lose its key without knowing: an abandoned call deletes its key, possibly late if its member was isolated, and the
    same worker's next call uses the same key. etcd behaves the same way.
    """
    async with MemoryCluster(3) as cluster:
        holders: dict[int, int] = {}  # and the revision at which each was first
        held: list[int] = []

        async def take(member: MemoryMember, number: int) -> None:
            response = await lock(member, 100 + number)
            assert response.header is not None
            revision = response.header.revision
            in_line = line_at(member, revision)
            assert in_line[0] == response.key == key_of(number)
            assert not [one for one, then in holders.items() if then <= revision and key_of(one) in in_line]
            holders[number] = revision
            held.append(number)

        async def work(number: int) -> None:
            lease = 100 + number
            await try_until_done(cluster, partial(grant, lease=lease, ttl=600), number)
            for _ in range(3):
                await try_until_done(cluster, partial(take, number=number), number)
                await trio.sleep(0.3)
                del holders[number]
                await try_until_done(cluster, partial(unlock, lease=lease), number)

        async def trouble() -> None:
            for turn in range(4):
                await trio.sleep(1)
                leader = await cluster.wait_leader()
                if turn % 2:
                    cluster.isolate(leader)
                    await trio.sleep(4)
                    cluster.heal()
                else:
                    await leader.kill()
                    await leader.start()

        with trio.fail_after(120):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(trouble)
                for number in range(8):
                    nursery.start_soon(work, number)
        assert len(held) == 24
        await cluster.wait_converged()
        assert line_at(cluster.members[0]) == []


def key_of(number: int) -> bytes:
    return b"l/%x" % (100 + number)


async def try_until_done(cluster: MemoryCluster, call: Callable[..., object], number: int) -> None:
    """Call random members until one succeeds. A killed member never responds."""
    while True:
        member = cluster.members[number % 3]
        number += 1
        if member.is_running:
            with trio.move_on_after(3):
                try:
                    await call(member)
                except ApiError as error:
                    if "lease already exists" in error.message:
                        return
                else:
                    return
        await trio.sleep(0.1)
