"""A lone member that counts the time between its runs toward every TTL, as an embedded one does.

Clients grant, renew and revoke a few lease IDs. A run ends cleanly, or by a power loss at any disk operation. The file
of deadlines can fail, the wall clock can go back, and a run may not count stopped time at all.

No lease may expire before its TTL has passed since its last acknowledged renewal. Unless a fault has cost the member
its file, the first read of a run must not find a lease that is overdue.
"""

import errno
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, replace
from math import inf
from random import Random
from unittest.mock import patch

import trio

from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.node.leases import stopped_time
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.disk import CrashMode
from trioetcd.testing.member import MemoryMember
from trioetcd.testing.simulation import simulate

_RUNS = 12
_LEASE_IDS = range(1, 7)
_TTLS = (3, 10, 100, 1000)
_SLACK_SECONDS = 5
"""For the election, the rounding of a TTL and the expiry's own entry."""
_FAULTS = ("power loss at a write", "failed write", "clock set back", "run with other clients")


class _LoneMember(MemoryMember):
    counts_stopped_time = True

    def _environment(self):
        return replace(super()._environment(), counts_stopped_time=self.counts_stopped_time)


@dataclass
class _Bounds:
    """When a lease may expire, in virtual time."""

    earliest: float = -inf
    latest: float = -inf
    ttl: int = 0


class _Scenario:
    def __init__(self, cluster, random):
        (self._member,) = cluster.members
        self._cluster, self._random = cluster, random
        self._leases = {lease_id: _Bounds() for lease_id in _LEASE_IDS}
        self.reached = Counter()

    async def run(self):
        member, random, previous_fault = self._member, self._random, None
        for _ in range(_RUNS):
            fault = random.choice(_FAULTS) if random.random() < 0.4 else None
            member.counts_stopped_time = fault != "run with other clients"
            await member.start()
            await self._cluster.wait_for(lambda: member.is_serving, "the member to serve")
            if previous_fault or not member.counts_stopped_time:  # the member may time every lease anew
                for bounds in self._leases.values():
                    self._allow_renewal(bounds, bounds.ttl)
            await self._check(is_first_read=True)
            await self._serve(fault)
            self.reached[fault or "run without a fault"] += 1
            member.before_operation, member.wall_offset_seconds, previous_fault = None, 0.0, fault
            await trio.sleep(random.choice([0, 2, 8, 80, 200, 2000]))

    async def _serve(self, fault):
        member, random = self._member, self._random
        member.before_operation = {"power loss at a write": self._lose_power, "failed write": self._fail}.get(fault)
        async with trio.open_nursery() as nursery:
            for lease_id in _LEASE_IDS:
                nursery.start_soon(self._use, lease_id)
            await trio.sleep(random.uniform(0, 2))
            if fault == "clock set back":
                member.wall_offset_seconds = -random.choice([30, 10**6])
            await trio.sleep(random.uniform(0, 20))
            if fault and member.is_running:  # while requests are in flight
                await self._end()
            nursery.cancel_scope.cancel()
        if not fault:
            await trio.sleep(1.5)  # until the file is at rest, because a torn frame counts as damage
            await self._check(is_first_read=False)
            await self._end()
        await member.wait_ended()

    async def _end(self):
        if self._random.random() < 0.5:
            await self._member.stop()
        else:
            await self._member.kill(self._random.choice([*CrashMode]))

    def _lose_power(self, _):
        if self._random.random() < 0.03:
            self._member.power_off(self._random.choice([*CrashMode]))

    def _fail(self, operation):
        if self._member.config.layout.lease_deadlines.name in operation and self._random.random() < 0.3:
            raise OSError(errno.EIO, "Input/output error")

    async def _use(self, lease_id):
        client, bounds, random = self._cluster.client, self._leases[lease_id], self._random
        while True:
            await trio.sleep(random.expovariate(1 / 6))
            sent, choice = trio.current_time(), random.random()
            with suppress(EtcdError):  # such a request promises nothing, but may have taken effect
                if choice < 0.15:
                    bounds.earliest = -inf
                    await client.lease_revoke(lease_id)
                elif choice < 0.6:
                    self._allow_renewal(bounds, ttl := random.choice(_TTLS))
                    await client.lease_grant(ttl, lease_id=lease_id)
                    assert trio.current_time() >= bounds.earliest, f"lease {lease_id} expired early"
                    bounds.earliest, bounds.ttl = sent + ttl, ttl
                else:
                    self._allow_renewal(bounds, bounds.ttl)
                    bounds.earliest = sent + (await client.lease_keep_alive(lease_id)).TTL

    def _allow_renewal(self, bounds, ttl):
        bounds.ttl = max(bounds.ttl, ttl)
        bounds.latest = max(bounds.latest, trio.current_time() + bounds.ttl + stopped_time._MARGIN_SECONDS)

    async def _check(self, *, is_first_read):
        found = {one.ID for one in (await self._member.client.call(m.LeaseLeasesRequest())).leases}
        now = trio.current_time()
        for lease_id, bounds in self._leases.items():
            if now < bounds.earliest:
                assert lease_id in found, f"lease {lease_id} expired {bounds.earliest - now:.1f} s early"
                self.reached["lease that outlived a run"] += is_first_read
            elif now > bounds.latest + _SLACK_SECONDS:
                assert lease_id not in found, f"lease {lease_id} is overdue by {now - bounds.latest:.1f} s"
                self.reached["lease that expired between runs"] += is_first_read and bounds.earliest > -inf
                bounds.earliest = -inf
        for lease_id in sorted(found):  # few checks fall between a wrong deadline and the right one
            ttl = (await self._member.client.call(m.LeaseTimeToLiveRequest(ID=lease_id))).TTL
            missing = self._leases[lease_id].earliest - (trio.current_time() + ttl + 1)  # a TTL is rounded down
            assert missing <= 0, f"lease {lease_id} will expire {missing:.1f} s early"


async def _run(seed):
    async with MemoryCluster(1, seed=seed, disk_seconds=0.01, start=False) as cluster:
        await (scenario := _Scenario(cluster, Random(f"{seed} stopped member"))).run()
    return scenario.reached


def run_seed(seed):
    """Return how often each case occurred. Raises AssertionError if a lease expired early or late."""
    with (
        patch("trioetcd.testing.cluster.MemoryMember", _LoneMember),
        patch.object(stopped_time, "_APPENDED_MIN", 10 if seed % 2 else stopped_time._APPENDED_MIN),
    ):
        return simulate(_run, seed, seed=seed)
