"""Verdicts that need a meeting, and the addresses that a forced cluster guards."""

import pytest
import trio

from tests.harness.earlier_members import running_releases
from tests.harness.mistakes import failure_of, try_start
from tests.harness.releases import PREVIOUS
from tests.node.identity.twins import configure, is_marked, stale_name, start_together
from tests.node.remedies import assert_is_voter, error_of, peer_url, write_witness
from tests.starts.cases import Past
from tests.starts.pasts import live_through
from tests.startup.observing import Logs, follower_of, is_serving, write
from trioetcd.api import messages as m
from trioetcd.peer.calls.requests import send
from trioetcd.peer.identity.meetings import MEETING_PATH, NOT_MET
from trioetcd.storage.identity.lineage import GUARD_SECONDS
from trioetcd.testing.cluster import MemoryCluster

LOST = "has run before on another data directory"


async def kill_all(cluster):
    for member in cluster.running:
        member.may_fail = True
        await member.kill()


async def force(member):
    configure(member, force_new_cluster=True)
    await member.start()


# -- members that meet


@pytest.mark.parametrize("past", [Past.RESTORED, Past.PROMOTED])
async def test_empty_members_yield_to_a_cluster_whose_ids_do_not_follow_from_its_flags(autojump_clock, tmp_path, past):
    async with MemoryCluster(3, start=False) as cluster:
        intact, *empty = cluster.members
        await live_through(past, cluster, intact, tmp_path)
        await write_witness(cluster)
        await kill_all(cluster)
        for member in empty:
            member.wipe()
        await start_together(empty)
        await write(empty[0])
        await start_together([intact])
        await trio.sleep(3)
        assert all(LOST in str(failure_of(one)) and is_marked(one) for one in empty)
        assert intact.is_running


@pytest.mark.parametrize("release", [None, PREVIOUS])
async def test_former_members_yield_to_members_that_were_added_after_the_force(autojump_clock, release):
    with running_releases(dict.fromkeys(("m1", "m2"), release)):
        async with MemoryCluster(3) as cluster:
            survivor, *former = cluster.members
            await write_witness(cluster)
            await kill_all(cluster)
            await force(survivor)
            added = [await cluster.add_member(through=survivor.client) for _ in range(2)]
            await write(survivor)
            await survivor.stop()
            await start_together(former)
            await trio.sleep(10)
            assert [await is_serving(one) for one in (*former, *added)] == [False, False, True, True]
            assert any(map(is_marked, former))


@pytest.mark.parametrize("has_written", [False, True])
async def test_founders_that_elected_a_leader_on_empty_disks_replace_themselves(autojump_clock, has_written):
    async with MemoryCluster(3, auto_replace=True) as cluster:
        empty = cluster.members[:2]
        await cluster.add_member()
        await cluster.add_member()
        await write_witness(cluster)
        await kill_all(cluster)
        for member in empty:
            member.wipe()
        await start_together(empty)
        await cluster.wait_leader()
        await trio.sleep(3)
        if has_written:
            await empty[0].client.call(m.LeaseGrantRequest(TTL=600))  # it leaves the revision as it is
        await start_together(cluster.members[2:])
        await trio.sleep(10)
        for member in empty:
            assert ("Restart it, and it replaces its former self" in str(failure_of(member))) != has_written
            await try_start(member)
            await trio.sleep(10)
        if has_written:
            assert all("This member keeps its data" in str(failure_of(one)) for one in empty)
            return
        for member in empty:
            await assert_is_voter(cluster, member)
            assert not is_marked(member)


@pytest.mark.parametrize(("age_seconds", "is_stopped"), [(GUARD_SECONDS - 600, True), (GUARD_SECONDS, False)])
async def test_a_forced_cluster_guards_a_former_address_for_a_week(autojump_clock, age_seconds, is_stopped):
    async with MemoryCluster(1) as cluster:
        (founder,) = cluster.members
        survivor = await cluster.add_member()
        await write_witness(cluster)
        await kill_all(cluster)
        await force(survivor)
        await survivor.stop()
        survivor.wall_offset_seconds = age_seconds
        await survivor.start()
        founder.wipe()
        await start_together([founder])
        dials = cluster.network.dials
        await trio.sleep(20)
        assert is_marked(founder) == is_stopped
        assert (cluster.network.dials > dials) == is_stopped


# -- strangers


async def test_both_members_log_that_they_cannot_meet(autojump_clock):
    logs, twin_logs = Logs(), Logs()
    async with logs.cluster(seed=1) as cluster, twin_logs.cluster(seed=2) as twin:
        await cluster.members[0].kill()
        with stale_name(cluster, peer_url(cluster.members[0]), twin.members[0]):
            await trio.sleep(8)
        assert len(logs.of(cluster.members[1], NOT_MET)) == 1
        assert "does not reach it" in twin_logs.of(twin.members[0], NOT_MET)[0]["reason"]


@pytest.mark.parametrize(
    "settings", [{"initial_corrupt_check": True}, {"corrupt_check_interval_seconds": 2.0}], ids=str
)
async def test_the_hash_of_a_twin_is_no_sign_of_corruption(autojump_clock, settings):
    async with MemoryCluster(3, seed=1, **settings) as cluster, MemoryCluster(3, seed=2) as twin:
        moved, restarted, _ = cluster.members
        await cluster.client.put("key", "production")
        await twin.client.put("key", "staging")
        await trio.sleep(1)
        await restarted.stop()
        with stale_name(cluster, peer_url(moved), twin.members[0]):
            await restarted.start()
            await moved.stop()
            await trio.sleep(8)
        await restarted.client.put("key", "no alarm")


async def test_a_member_whose_own_name_has_just_been_corrected_is_no_copy_of_itself(autojump_clock, monkeypatch):
    async with MemoryCluster(3, seed=1) as cluster, MemoryCluster(3, seed=2) as twin:
        member, dial = cluster.members[0], cluster.network.dial
        await write_witness(cluster)
        await member.stop()
        stale = [twin.network.dial]

        async def dial_stale_once(name, url):
            is_own = (name, url) == (member.name, peer_url(member))
            return await (stale.pop() if is_own and stale else dial)(name, url)

        monkeypatch.setattr(cluster.network, "dial", dial_stale_once)
        await member.start()
        await assert_is_voter(cluster, member)
        assert not stale


async def test_a_force_is_refused_by_its_own_cluster_even_if_that_cannot_call_back(autojump_clock):
    async with MemoryCluster(3) as cluster:
        await write_witness(cluster)
        member, _ = await follower_of(cluster)
        await member.stop()
        for other in cluster.others(member):
            cluster.network.block_dials(other.name, member.name)
        configure(member, force_new_cluster=True)
        assert "would create a second cluster" in await error_of(member)


async def test_a_malformed_visit_is_rejected(autojump_clock):
    async with MemoryCluster(1) as cluster:
        url, dialer = peer_url(cluster.members[0]), cluster.network.host("laptop")
        response = await send(dialer, "POST", url, MEETING_PATH, (), b"\x80", connect_seconds=1)
        assert (response.status, response.body[:17]) == (400, b"invalid statement")
