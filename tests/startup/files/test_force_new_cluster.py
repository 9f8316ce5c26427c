"""`--force-new-cluster`: two of three members are lost, the third continues, and the cluster grows again."""

from dataclasses import replace

import pytest
import structlog
from structlog.testing import LogCapture
from trio.testing import MockClock

from tests.harness.mistakes import configure, kill_all, start_together
from tests.node.remedies import error_of
from tests.startup.observing import is_serving, write
from trioetcd.config import parse_url
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember


def forced(member: MemoryMember, *, is_forced: bool = True) -> None:
    member.config = replace(member.config, force_new_cluster=is_forced)


async def test_a_sole_surviving_member_forms_a_new_cluster_that_accepts_new_members(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        for number in range(30):
            await cluster.client.put(f"{number}", "before")
        survivor, *lost = sorted(cluster.members, key=lambda member: member.is_leader)
        await cluster.wait_converged()
        for member in cluster.members:
            await member.kill()
        forced(survivor)
        await survivor.start()
        await survivor.client.put("after", "1")
        assert (await survivor.client.get("", prefix=True, count_only=True)).count == 31
        (alone,) = (await survivor.client.member_list()).members
        assert (alone.ID, alone.name) == (survivor.id, survivor.name)
        assert "was started with --force-new-cluster, which removed this member" in await error_of(lost[0])
        cluster.members = (survivor,)
        added = await cluster.add_member(through=survivor.client)
        # The unit file still has the flag: the new member stays.
        await survivor.kill()
        await survivor.start()
        assert len((await survivor.client.member_list()).members) == 2
        await survivor.client.put("later", "2")
        await cluster.wait_converged()
        assert (await added.client.get("later")).kvs[0].value == b"2"


async def test_force_new_cluster_takes_effect_again_only_after_a_start_without_the_flag(
    autojump_clock: MockClock,
) -> None:
    output = LogCapture()
    async with MemoryCluster(3, log=structlog.wrap_logger(None, processors=[output])) as cluster:
        survivor = cluster.members[0]
        for member in cluster.members:
            await member.kill()
        forced(survivor)
        await survivor.start()
        await cluster.add_member(through=survivor.client)
        await survivor.kill()
        await survivor.start()
        (warning,) = (line["event"] for line in output.entries if "--force-new-cluster" in line["event"])
        assert warning.endswith("remove the flag; to force it again, start once without it, then with it")
        await survivor.kill()
        forced(survivor, is_forced=False)
        await survivor.start()
        await survivor.client.member_list()
        await survivor.kill()
        forced(survivor)
        await survivor.start()
        assert len((await survivor.client.member_list()).members) == 1


async def test_a_surviving_learner_becomes_the_voter(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        await cluster.client.put("a", "1")
        learner = await cluster.add_member(is_learner=True)
        await cluster.wait_converged()
        for member in cluster.members:
            await member.kill()
        forced(learner)
        await learner.start()
        await learner.client.put("b", "2")
        (alone,) = (await learner.client.member_list()).members
        assert (alone.ID, alone.isLearner) == (learner.id, False)


@pytest.mark.parametrize("place", [0, 2], ids=["the voter survives", "the second learner survives"])
async def test_force_new_cluster_follows_a_learner_limit_that_only_the_wal_has(
    autojump_clock: MockClock, place: int
) -> None:
    async with MemoryCluster(1, max_learners=2) as cluster:
        for _ in range(2):
            await cluster.add_member(is_learner=True)
        await cluster.wait_converged()
        survivor = cluster.members[place]
        for member in cluster.members:
            await member.kill()  # the database was never synced, so it loses every entry
        forced(survivor)
        await survivor.start()
        (alone,) = (await survivor.client.member_list()).members
        assert (alone.ID, alone.isLearner) == (survivor.id, False)


async def test_an_acknowledged_write_survives_force_new_cluster_on_at_least_one_follower(
    autojump_clock: MockClock,
) -> None:
    """This holds even if neither member has learned that the write is committed."""
    found = []
    for which in (0, 1):
        async with MemoryCluster(3) as cluster:
            leader = await cluster.wait_leader()
            followers = cluster.others(leader)
            await cluster.client.put("a", "acknowledged")
            for member in cluster.members:  # immediately, before a heartbeat can report the commit
                member.power_off()
            for member in cluster.members:
                await member.wait_ended()
            forced(followers[which])
            await followers[which].start()
            found += (await followers[which].client.get("a")).kvs
            await followers[which].client.put("b", "1")
    assert found
    assert {kv.value for kv in found} == {b"acknowledged"}


def advertise_name(monkeypatch: pytest.MonkeyPatch, member: MemoryMember, *, address: str | None) -> None:
    """Advertise a host name instead of the registered address. It resolves to `address`, if any."""
    environment = member._environment

    async def resolve(host: str) -> frozenset[str]:
        if host == "alias" and address is None:
            raise OSError("unknown host")
        return frozenset({str(address) if host == "alias" else host})

    monkeypatch.setattr(member, "_environment", lambda: replace(environment(), resolve=resolve))
    configure(member, initial_advertise_peer_urls=(parse_url("http://alias:2380"),))


async def test_another_spelling_of_the_registered_url_is_no_move(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with MemoryCluster(3) as cluster:
        survivor, *former = cluster.members
        await write(survivor)
        await kill_all(cluster)
        advertise_name(monkeypatch, survivor, address=survivor.config.listen_peer_urls[0].host)
        forced(survivor)
        await survivor.start()
        await write(survivor)
        await start_together(*former)
        assert [await is_serving(one) for one in cluster.members] == [True, False, False]


async def test_a_force_with_another_spelling_is_refused_beside_a_quorum(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with MemoryCluster(3) as cluster:
        member = cluster.others(await cluster.wait_leader())[0]
        await write(member)
        await member.stop()
        advertise_name(monkeypatch, member, address=member.config.listen_peer_urls[0].host)
        forced(member)
        assert "would create a second cluster" in await error_of(member)


@pytest.mark.parametrize("address", ["10.0.9.9", None])
async def test_a_name_that_does_not_resolve_to_the_registered_address_is_a_move(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, address: str | None
) -> None:
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        await member.stop()
        advertise_name(monkeypatch, member, address=address)
        forced(member)
        await member.start()
        (alone,) = (await member.client.member_list()).members
        assert list(alone.peerURLs) == ["http://alias:2380"]
