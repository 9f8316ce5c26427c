"""Time during which the leader does not run is not charged to leases. `test_stalled_database.py` covers stalls."""

import pytest
import trio

from tests.node.lagging import slow_down_applier
from trioetcd.api import messages as m
from trioetcd.frontend.keep_alive_call import renew_once
from trioetcd.node.calls import ANYONE
from trioetcd.node.leases.clock import LeaseClock
from trioetcd.testing.cluster import MemoryCluster

TTL = 6


async def test_a_pause_of_a_sole_member_expires_no_lease_and_keeps_none_forever(autojump_clock):
    async with MemoryCluster(1) as cluster:
        member = cluster.members[0]
        await member.stop()
        member.may_pause = True
        await member.start()
        await cluster.wait_leader()
        service = member.services.lease

        async def renew(lease):
            return (await renew_once(service.lease_keep_alive, m.LeaseKeepAliveRequest(ID=lease.ID), ANYONE)).TTL

        first, later, abandoned = [await service.lease_grant(m.LeaseGrantRequest(TTL=TTL), ANYONE) for _ in range(3)]
        await trio.sleep(TTL / 3)
        autojump_clock.jump(9)
        assert await renew(first) == TTL  # before any of the member's tasks has run
        await trio.sleep(2)
        assert await renew(later) == TTL
        await trio.sleep(2)
        assert await renew(abandoned) == 0


async def test_a_pause_during_a_stall_is_deducted_once(autojump_clock):
    clock = LeaseClock(tick_seconds=0.1)
    started = clock.now()
    with clock.waiting_for_database():
        for seconds in (0.1, 9, 0.1):
            await trio.sleep(seconds)
            clock.tick()
    await trio.sleep(0.1)
    assert clock.now() - started == pytest.approx(0.6)


async def test_a_new_leader_starts_the_timers_only_once_it_has_applied_its_log(autojump_clock, monkeypatch):
    async with MemoryCluster(3) as cluster:
        former = await cluster.wait_leader()
        successor = cluster.others(former)[0]
        grant, keep_alive = former.services.lease.lease_grant, successor.services.lease.lease_keep_alive
        renewed, abandoned = [await grant(m.LeaseGrantRequest(TTL=2), ANYONE) for _ in range(2)]
        await cluster.wait_converged()
        slow_down_applier(monkeypatch, successor, entry_seconds=0.3)
        for _ in range(20):
            await former.client.put("key", "value")
        former.parts.driver.transfer_leadership(successor.id)
        await cluster.wait_for(lambda: successor.is_leader, "the transfer")
        while successor.parts.lessor.term is None:  # for about 6 s, during which it already renews leases
            assert (await renew_once(keep_alive, m.LeaseKeepAliveRequest(ID=renewed.ID), ANYONE)).TTL == 2
            await trio.sleep(0.5)
        assert successor.parts.machine.leases.find(abandoned.ID) is not None
        for _ in range(8):
            assert (await renew_once(keep_alive, m.LeaseKeepAliveRequest(ID=renewed.ID), ANYONE)).TTL == 2
            await trio.sleep(0.5)
        assert successor.parts.machine.leases.find(abandoned.ID) is None
