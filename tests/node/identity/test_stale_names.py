"""One stale name leads from one cluster to another for a while. Neither may be harmed (rule 5), or report an error."""

from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import pytest
import trio

from tests.harness.earlier_members import running_releases
from tests.harness.mistakes import copy_disk, failure_of, restore_member, save_snapshot, set_disk
from tests.harness.releases import PREVIOUS
from tests.node.identity.twins import add, configure, is_marked, remove, stale_name, start_together, watching_status
from tests.node.remedies import peer_url
from tests.starts.clients import keys_of
from trioetcd.node.identity.foreign_peers import SPLIT_SECONDS
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.simulation import simulate

STALE_SECONDS = SPLIT_SECONDS + 4
"""Long enough for an error in `endpoint status`, if a stale name could cause one."""
SIZES = {"twin of one": 1, "twin of five": 5}
KINDS = (
    *("twin", *SIZES, "other token", "never ran", "replaced"),
    *("restore", "second restore", "forced copy", "forced and grown"),
)


class Case(NamedTuple):
    kind: str
    writers: str
    """The clusters that have a write of their own."""
    source: str
    """The cluster whose name is stale."""
    moment: str
    target: str
    """Whether the name reaches the member with the same peer URL."""

    def __str__(self):
        return "/".join(self)


CASES = [
    Case(*one)
    for one in product(
        KINDS, ("none", "first", "second", "both"), ("first", "second"), ("run", "boot"), ("namesake", "other")
    )
]
STAGING = Case("replaced", "both", "first", "run", "namesake")
IDLE_PRODUCTION = Case("twin", "second", "first", "run", "namesake")
OWN_NAME = Case("twin", "both", "first", "boot", "namesake")
UNAPPLIED_ORIGIN = Case("twin", "none", "first", "boot", "namesake")


async def create(case, first, second, scratch):
    """Create the second cluster, and leave in its `members` those that run."""
    kind, (head, *others) = case.kind, second.members
    if "restore" in kind or "forced" in kind:
        await first.client.put("key-shared", "value")
        await trio.sleep(1)
    if "restore" in kind:
        snapshot = await save_snapshot(first.members[0], scratch)
        for member in (*second.members, *(first.members if kind == "second restore" else ())):
            if member.is_running:
                await member.kill()
            restore_member(member, snapshot)
        await first.start_all()
    elif "forced" in kind:
        set_disk(head, copy_disk(first.members[0]))
        configure(head, force_new_cluster=True)
        second.members = (head,)
    elif kind == "never ran":
        second.members = (head, others[1])
    await second.start_all()
    await trio.sleep(6)
    if kind == "replaced":
        await remove(second, head, others[0])
        await add(second, head, others[0])
    elif kind == "forced and grown":
        await add(second, others[1], head)
        second.members = (head, others[1])


async def misdirect(case, source, other, urls):
    """The second cluster's name is that of its second member, which may be absent. The first's reaches a founder."""
    url = urls[case.source == "second" and case.kind != "twin of one"]
    by_url = {peer_url(one): one for one in other.members}
    stranger = by_url.pop(url)
    if case.target == "other":
        stranger, url = (next(iter(by_url.values())), url) if by_url else (stranger, urls[1])
    moved = [one for one in source.members if peer_url(one) == url]
    for member in source.members if case.moment == "boot" else moved:
        await member.kill()
    async with trio.open_nursery() as nursery:
        with stale_name(source, url, stranger):
            if case.moment == "boot":
                nursery.start_soon(start_together, source.members)
            await trio.sleep(STALE_SECONDS)
        if case.moment == "run":
            await start_together(moved)
    await trio.sleep(6)


async def harm_to(cluster, keys):
    for member in cluster.members:
        if is_marked(member) or not member.is_running:
            return f"{member.name} has stopped: {failure_of(member)}"
    for member in cluster.members:
        await member.client.put("probe", "value")
        if (found := await keys_of(member.client)) != keys:
            return f"{member.name} has {sorted(found)}"
        if errors := (await member.client.status()).errors:
            return f"{member.name} reports {errors}"
    return None


async def _run(case, scratch):
    token = {"initial_cluster_token": "other"} if case.kind == "other token" else {}
    async with (
        MemoryCluster(3, seed=1, wal_segment_bytes=32_000) as first,
        MemoryCluster(SIZES.get(case.kind, 3), seed=2, start=False, wal_segment_bytes=32_000, **token) as second,
    ):
        await create(case, first, second, scratch)
        clusters, keys = {"first": first, "second": second}, {}
        for name, cluster in clusters.items():
            if case.writers in (name, "both"):
                await cluster.members[0].client.put(f"key-{name}", "value")
            keys[name] = await keys_of(cluster.members[0].client)
            for member in cluster.members:
                member.may_fail = True
        source, other = (first, second) if case.source == "first" else (second, first)
        async with watching_status(first, second) as errors:
            await misdirect(case, source, other, [peer_url(one) for one in first.members])
        harms = [f"{name}: {harm}" for name, one in clusters.items() if (harm := await harm_to(one, keys[name]))]
        return harms + sorted(errors)


def run_case(case, release=None, *, is_mixed=False):
    """Return the harm to each cluster."""
    releases = {"m0": PREVIOUS} if is_mixed else {f"m{number}": release for number in range(5)}
    with running_releases(releases), TemporaryDirectory() as scratch:
        return simulate(lambda: _run(case, Path(scratch)), seed=0)


@pytest.mark.parametrize(
    "case", dict.fromkeys([STAGING, IDLE_PRODUCTION, OWN_NAME, UNAPPLIED_ORIGIN, *CASES[::11]]), ids=str
)
def test_a_stale_name_harms_neither_cluster(case):
    assert run_case(case) == []


@pytest.mark.parametrize("is_mixed", [False, True])
def test_a_drawn_stale_name_harms_neither_cluster(drawn_seed, is_mixed):
    assert run_case(case := CASES[drawn_seed % len(CASES)], is_mixed=is_mixed) == [], case


@pytest.mark.parametrize("case", [STAGING, OWN_NAME], ids=str)
def test_a_stale_name_harms_neither_cluster_during_an_upgrade(case):
    assert run_case(case, is_mixed=True) == []


@pytest.mark.parametrize("case", [STAGING, IDLE_PRODUCTION, OWN_NAME], ids=str)
def test_the_check_finds_the_faults_of_the_previous_release(case):
    assert "has stopped" in run_case(case, "0.6.0")[0]


async def test_a_member_that_never_had_a_leader_exits_at_its_namesake_and_starts_once_its_name_is_right(autojump_clock):
    async with MemoryCluster(3, seed=1) as first, MemoryCluster(3, seed=2, start=False) as second:
        member = second.members[0]
        with stale_name(second, peer_url(member), first.members[0]):
            await start_together([member])
        assert "is already running at" in str(failure_of(member))
        await start_together(second.members)
        assert [await harm_to(one, set()) for one in (first, second)] == [None, None]
