"""Cuts the power of one founder, or of all, before each disk operation of a first start with a root password."""

from itertools import count

import pytest
import trio

from tests.harness.mistakes import configure
from tests.node.auth.founders import SET_UP_REVISION, accepts, knocking, with_password
from trioetcd.node.background.publish import ELECTION_TIMEOUTS
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.disk import CrashMode
from trioetcd.testing.simulation import simulate

ALONE_SECONDS = ELECTION_TIMEOUTS + 0.5
"""Longer than a restarted member waits for a quorum before it serves reads."""
PARTS = 4


async def crash_at(step, size, hits_all, mode):
    """Return the member and the operation before which the power was cut, or None if the start has fewer steps."""
    async with MemoryCluster(size, start=False, disk_seconds=0.002, wal_segment_bytes=32_000) as cluster:
        steps, crashes = count(1), []

        def watch(member):
            def before(operation):
                if next(steps) == step:
                    crashes.append((member.name, operation))
                    for one in cluster.members if hits_all else [member]:
                        one.power_off(mode)

            member.before_operation = before

        for member in cluster.members:
            configure(member, **with_password(f"of {member.name}"))
            watch(member)
        async with knocking(cluster) as start:
            await start(*cluster.members)
            await cluster.wait_for(lambda: crashes or is_founded(cluster), "a crash")
            await trio.sleep(0.1)
            if not crashes:
                return None
            for member in cluster.members:
                cluster.isolate(member)
            await start(*cluster.members)
            await trio.sleep(ALONE_SECONDS if size > 1 else 0)
            cluster.heal()
            await cluster.wait_for(lambda: is_founded(cluster), "the founding")
            await trio.sleep(0.1)
        await cluster.wait_converged()
        auth = cluster.members[0].parts.machine.auth
        assert (auth.enabled, auth.revision, auth.user_get("root").roles) == (True, SET_UP_REVISION, ["root"])
        assert [await accepts(cluster.members[0], f"of {one.name}") for one in cluster.members].count(True) == 1
        return crashes[0]


def is_founded(cluster):
    """Return whether every member runs, and knows that all have published themselves."""
    known = [one for member in cluster.running for one in member.parts.machine.members.members() if one.client_urls]
    return len(known) == len(cluster.members) ** 2


def crash_at_each_step(size, hits_all, mode, *, first=1, stride=1):
    crashes = []
    for step in count(first, stride):
        try:
            crash = simulate(crash_at, step, size, hits_all, mode)
        except Exception as error:
            error.add_note(f"after a crash before disk operation {step}")
            raise
        if crash is None:
            return crashes
        crashes.append(crash)
    raise AssertionError


@pytest.mark.parametrize("mode", CrashMode, ids=lambda mode: mode.name)
def test_a_lone_founder_never_serves_without_a_login(mode):
    crashes = crash_at_each_step(1, True, mode)
    assert sum(operation.startswith("sync") and ".wal" in operation for _, operation in crashes) > 5


@pytest.mark.parametrize("part", range(1, PARTS + 1))
@pytest.mark.parametrize("mode", [CrashMode.DROP, CrashMode.KEEP, CrashMode.TORN], ids=lambda mode: mode.name)
@pytest.mark.parametrize("victims", ["one", "all"])
def test_three_founders_never_serve_without_a_login(victims, mode, part):
    crashes = crash_at_each_step(3, victims == "all", mode, first=part, stride=PARTS)
    assert {name for name, _ in crashes} == {"m0", "m1", "m2"}
