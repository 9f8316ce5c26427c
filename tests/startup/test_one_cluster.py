"""Starts that could give clients two clusters or lose a write, and the remedies in their messages.

`tests/starts` enumerates the combinations. These tests pin the reasons, and the cases that it leaves out.
"""

import re
from pathlib import Path
from unittest.mock import patch

import pytest
import trio

from tests.harness.earlier_members import running_releases
from tests.harness.mistakes import (
    at_address,
    clone,
    configure,
    copy_disk,
    failure_of,
    kill_all,
    listing,
    restore_member,
    save_snapshot,
    set_disk,
    start_together,
    try_start,
)
from tests.harness.releases import PREVIOUS
from tests.node.remedies import assert_is_voter, error_of, join, replace_as_advised, write_witness
from tests.startup.observing import Logs, follower_of, is_serving, write
from trioetcd.node.identity.standing import OWN_MISPLACED, PEER_MISPLACED
from trioetcd.peer.identity.duplicates import OwnAddress
from trioetcd.peer.identity.meetings import Meetings
from trioetcd.storage.identity.claims import BLANK, ClaimHeader
from trioetcd.testing.cluster import MemoryCluster

ID_FILE, MARK_FILE = Path("/data/member/id"), Path("/data/member/stopped")


async def count_keys(member):
    return (await member.client.get("", prefix=True)).count


async def conflicts_of(member):
    return [error for error in (await member.client.status()).errors if "history conflict" in error]


def conflict_metric(member):
    return re.search(rb"^trioetcd_history_conflict (\d)", member.view.metrics_text(), re.MULTILINE)[1]


# -- directories


@pytest.mark.parametrize("size", [3, 5])
async def test_the_vote_of_an_empty_member_does_not_elect_a_lagging_one(autojump_clock, size):
    async with MemoryCluster(size) as cluster:
        await write_witness(cluster)
        empty, lagging, intact = cluster.members[0], cluster.members[1 : size // 2 + 1], cluster.members[-1]
        for member in lagging:
            await member.stop()
        await write(intact)
        await kill_all(cluster)
        empty.wipe()
        await start_together(empty)
        await start_together(*lagging)
        assert not await is_serving(lagging[0])
        message = str(failure_of(empty))
        assert "has run before on another data directory" in message
        await start_together(*cluster.members[size // 2 + 1 :])
        assert await count_keys(lagging[0]) == 6
        await replace_as_advised(cluster, empty, intact, message)  # its bootstrap entries need not be moved aside
        await assert_is_voter(cluster, empty)


async def test_an_empty_member_that_was_stopped_does_not_found_a_cluster_with_another(autojump_clock):
    async with MemoryCluster(3) as cluster:
        intact, *empty = cluster.members
        await write_witness(cluster)
        await kill_all(cluster)
        for member in empty:
            member.wipe()
        await start_together(empty[0])
        await start_together(intact)
        await intact.stop()
        await start_together(*empty)
        assert "has run before on another data directory" in str(failure_of(empty[0]))
        assert not await is_serving(empty[1])


async def test_an_empty_member_that_started_first_replaces_itself_at_its_next_start(autojump_clock):
    async with MemoryCluster(3, auto_replace=True) as cluster:
        empty, *others = cluster.members
        await write_witness(cluster)
        await kill_all(cluster)
        empty.wipe()
        await start_together(empty)
        await start_together(*others)
        assert "Restart it, and it replaces its former self" in str(failure_of(empty))
        await empty.start()
        await assert_is_voter(cluster, empty)


@pytest.mark.parametrize("has_written", [False, True])
async def test_a_founder_with_an_empty_disk_stops_when_its_peers_reach_it(autojump_clock, has_written):
    async with MemoryCluster(1) as cluster:
        (founder,) = cluster.members
        others = [await cluster.add_member(), await cluster.add_member()]
        await write_witness(cluster)
        await founder.kill()
        founder.wipe()
        cluster.isolate(founder)
        await try_start(founder)
        if has_written:
            await founder.client.put("on the empty store", "value")
        cluster.heal()
        await trio.sleep(3)
        assert "has run before on another data directory" in str(failure_of(founder))
        assert await count_keys(others[0]) == 1
        await kill_all(cluster)
        assert "has run before on another data directory" in await error_of(founder)
        configure(founder, force_new_cluster=True)
        await founder.start()
        assert await count_keys(founder) == has_written


@pytest.mark.parametrize("content", [None, b"", b"\xff" * 20, b"xyz"])
async def test_a_directory_that_lost_only_its_id_file_keeps_its_identity(autojump_clock, content):
    async with MemoryCluster(3) as cluster:
        member = cluster.members[0]
        await write_witness(cluster)
        await member.stop()
        before = member.filesystem.content(ID_FILE)
        member.filesystem.unlink(ID_FILE)
        if content is not None:
            member.filesystem.create(ID_FILE).write(0, content)
        await member.start()
        await assert_is_voter(cluster, member)
        assert member.filesystem.content(ID_FILE) == before


async def test_reports_from_a_wrong_directory_do_not_cut_off_the_real_member(autojump_clock):
    async with MemoryCluster(3) as cluster:
        await write_witness(cluster)
        leader = cluster.leader()
        for _ in range(30):
            for member in cluster.others(leader):
                assert leader.parts.standing.judge(member.id, ClaimHeader(BLANK, directory_id=1)) == PEER_MISPLACED
            leader.parts.standing.judge(1, ClaimHeader(BLANK))  # any other claim makes it review those it has kept
            with trio.fail_after(0.05):
                await write(leader, 1)
            await trio.sleep(0.1)


async def test_a_member_refuses_a_peer_that_has_recorded_another_directory_for_it(autojump_clock):
    async with MemoryCluster(3) as cluster:
        member, peer, _ = cluster.members
        await write_witness(cluster)
        header = peer.parts.standing.claim_for(member.id)
        assert member.parts.standing.judge(peer.id, header) is None
        assert member.parts.standing.judge(peer.id, header._replace(recorded=1)) == OWN_MISPLACED


async def test_members_upgrade_and_roll_back_one_by_one_and_then_know_every_directory(autojump_clock):
    releases = dict.fromkeys(("m0", "m1", "m2"), PREVIOUS)
    with running_releases(releases):
        async with MemoryCluster(3) as cluster:
            for release in (None, PREVIOUS, None):
                for member in cluster.members:
                    await member.stop()
                    releases[member.name] = release
                    await member.start()
                    await trio.sleep(5)
                    await write(member)
                    await cluster.wait_converged()
            await trio.sleep(10)
            recorded = {one.id: int(one.filesystem.content(ID_FILE), 16) for one in cluster.members}
            assert [one.parts.machine.lineage.record.directories for one in cluster.members] == [recorded] * 3
            index = cluster.members[0].parts.machine.applied.index
            await trio.sleep(30)
            assert cluster.members[0].parts.machine.applied.index == index  # nobody keeps announcing


async def test_a_restarting_member_knows_its_peers_before_they_can_connect(autojump_clock, monkeypatch):
    answers = OwnAddress._answers

    async def slowly(self, last_index):
        await trio.sleep(0.5)
        return await answers(self, last_index)

    logs = Logs()
    async with logs.cluster(snapshot_count=5) as cluster:
        member = cluster.members[0]
        await write(member, 20)
        await member.stop()
        monkeypatch.setattr(OwnAddress, "_answers", slowly)
        logs.entries.clear()
        await member.start()
        assert not logs.of(member, "rejected a peer request")


# -- forced members


@pytest.mark.parametrize("are_forced_too", [False, True])
async def test_former_members_do_not_serve_beside_a_forced_one(autojump_clock, are_forced_too):
    async with MemoryCluster(3) as cluster:
        survivor, *former = cluster.members
        await write_witness(cluster)
        await kill_all(cluster)
        configure(survivor, force_new_cluster=True)
        await survivor.start()
        await write(survivor)
        for member in former:
            configure(member, force_new_cluster=are_forced_too)
        await start_together(*former)
        reason = "would create a second cluster" if are_forced_too else "was started with --force-new-cluster"
        assert all(reason in str(failure_of(one)) for one in former)
        await survivor.stop()
        await start_together(*former)
        assert not any(one.is_running for one in former)
        await survivor.start()
        cluster.members = (survivor,)
        for member in former:
            cluster.members = (*cluster.members, member)
            await join(cluster, member, survivor)


@pytest.mark.parametrize(
    ("writers", "serving"),
    [("", "forced"), ("forced", "forced"), ("former", "former"), ("forced former", "forced former")],
)
async def test_the_side_without_a_write_of_its_own_yields_when_they_meet(autojump_clock, writers, serving):
    logs = Logs()
    async with logs.cluster() as cluster:
        forced, former = await follower_of(cluster)
        sides = {"forced": forced, "former": former}
        await write_witness(cluster)
        await forced.stop()
        cluster.isolate(forced)
        configure(forced, force_new_cluster=True)
        await try_start(forced)
        for member in cluster.members:
            member.may_fail = True
        for name in writers.split():
            await write(sides[name])
        cluster.heal()
        await trio.sleep(10)
        assert [name for name, member in sides.items() if await is_serving(member)] == serving.split()
        if len(serving.split()) == 2:
            for member in cluster.members:
                assert await conflicts_of(member)
                assert conflict_metric(member) == b"1"
                assert len(logs.of(member, "two clusters have accepted different writes")) <= 2
            await forced.stop()
            await trio.sleep(20)
            assert not await conflicts_of(former)
            assert conflict_metric(former) == b"0"


async def test_a_side_that_accepts_its_first_write_while_it_questions_the_other_does_not_yield(
    autojump_clock, monkeypatch
):
    fetch, is_questioned, is_written = Meetings.exchange, trio.Event(), trio.Event()

    async def fetch_slowly(self, url, own):
        other = await fetch(self, url, own)
        if other is not None:
            is_questioned.set()
            await is_written.wait()
        return other

    async with MemoryCluster(3) as cluster:
        forced, former = await follower_of(cluster)
        await write_witness(cluster)
        await forced.stop()
        cluster.isolate(forced)
        configure(forced, force_new_cluster=True)
        await forced.start()
        await write(forced)
        for member in cluster.members:
            member.may_fail = True
        monkeypatch.setattr(Meetings, "exchange", fetch_slowly)
        cluster.heal()
        with trio.fail_after(30):
            await is_questioned.wait()
        await former.client.put("acknowledged", "during the exchange")
        await trio.sleep(0.1)
        is_written.set()
        await trio.sleep(5)
        assert [failure_of(one) for one in cluster.members] == [None] * 3
        assert await conflicts_of(former)


async def test_a_quorum_of_empty_members_does_not_prevent_forcing_the_member_with_the_data(autojump_clock):
    async with MemoryCluster(3) as cluster:
        intact, *empty = cluster.members
        await write_witness(cluster)
        await kill_all(cluster)
        for member in empty:
            member.wipe()
        await start_together(*empty, settle_seconds=5)
        assert await count_keys(empty[0]) == 0
        configure(intact, force_new_cluster=True)
        await start_together(intact)
        assert [await is_serving(one) for one in cluster.members] == [True, False, False]
        assert await count_keys(intact) == 1


async def test_a_member_that_is_forced_with_another_directory_id_can_be_joined(autojump_clock):
    async with MemoryCluster(3) as cluster:
        survivor = cluster.members[0]
        await write_witness(cluster)
        await kill_all(cluster)
        survivor.filesystem.overwrite(ID_FILE, 0, b"0123456789abcdef")
        configure(survivor, force_new_cluster=True)
        await survivor.start()
        cluster.members = (survivor,)
        added = await cluster.add_member(through=survivor.client)
        await trio.sleep(10)
        await assert_is_voter(cluster, added)


async def test_a_forced_member_ignores_a_restored_copy_that_got_the_address_of_a_former_one(autojump_clock, tmp_path):
    async with MemoryCluster(3) as cluster:
        survivor, restored, _ = cluster.members
        await write_witness(cluster)
        snapshot = await save_snapshot(survivor, tmp_path)
        await kill_all(cluster)
        configure(survivor, force_new_cluster=True)
        configure(restored, initial_cluster=listing(restored))
        restore_member(restored, snapshot)
        await restored.start()
        await write(restored)
        cluster.isolate(survivor)
        await try_start(survivor)
        cluster.heal()
        await trio.sleep(15)
        assert [await is_serving(one) for one in (survivor, restored)] == [True, True]


@pytest.mark.parametrize("remedy", ["restart as before", "force this member anyway", "force a copy for a test"])
async def test_a_force_beside_a_quorum_is_refused_once(autojump_clock, remedy):
    async with MemoryCluster(3) as cluster:
        member, leader = await follower_of(cluster)
        await write_witness(cluster)
        await member.stop()
        configure(member, force_new_cluster=True)
        message = await error_of(member)
        assert remedy in message
        if remedy == "restart as before":  # a supervisor leaves the flag, and may succeed while the others are down
            await kill_all(cluster)
            await member.start()
            await cluster.start_all()
            await assert_is_voter(cluster, member)
            return
        member.filesystem.unlink(Path(re.search(r"`rm (\S+)`", message)[1]))
        if remedy == "force this member anyway":
            await kill_all(cluster)
        else:
            at_address(member, "10.0.1.1")
        await member.start()
        await write(member)
        await trio.sleep(20)
        assert len((await member.client.member_list()).members) == 1
        assert await is_serving(leader) == (remedy == "force a copy for a test")


async def test_a_copy_that_is_forced_at_a_new_address_leaves_its_former_peers_alone(autojump_clock):
    async with MemoryCluster(3) as cluster:
        await write_witness(cluster)
        copy = clone(cluster, cluster.members[0], "copy")
        configure(copy, force_new_cluster=True)
        await copy.start()
        await write(copy)
        await copy.stop()
        await copy.start()
        with patch.object(cluster.network, "dial", wraps=cluster.network.dial) as dial:
            await trio.sleep(30)
        assert {name for name, _ in (call.args for call in dial.call_args_list)} == {"m0", "m1", "m2"}
        assert [await count_keys(one) for one in (*cluster.members, copy)] == [1, 1, 1, 6]


async def test_of_two_forced_copies_of_one_directory_only_one_keeps_serving(autojump_clock):
    async with MemoryCluster(3) as cluster:
        first, second, _ = cluster.members
        await write_witness(cluster)
        await kill_all(cluster)
        set_disk(second, copy_disk(first))
        cluster.isolate(first)
        for member in (first, second):
            configure(member, force_new_cluster=True)
        await start_together(first, second)
        cluster.heal()
        await trio.sleep(10)
        assert await is_serving(first) != await is_serving(second)


# -- rollbacks


@pytest.mark.parametrize("damage", [None, b"", b"\xff\xfe"])
async def test_members_that_were_shown_to_be_rolled_back_know_it_after_a_restart(autojump_clock, damage):
    async with MemoryCluster(3) as cluster:
        intact = await cluster.wait_leader()
        others = cluster.others(intact)
        await trio.sleep(1)
        disks = [copy_disk(one) for one in others]
        await write(intact, 20)
        await trio.sleep(5)
        for member, disk in zip(others, disks, strict=True):
            await member.kill()
            set_disk(member, disk)
        await start_together(*others)
        await intact.stop()
        if damage is not None:
            others[0].filesystem.truncate(MARK_FILE, 0)
            others[0].filesystem.overwrite(MARK_FILE, 0, damage)
        await start_together(*others)
        assert not any(one.is_running for one in others)
        assert "missing acknowledged entries" in str(failure_of(others[1]))
        configure(others[0], force_new_cluster=True)  # it may be the only copy
        for _ in range(2):
            await others[0].start()
            await write(others[0])
            await others[0].stop()


@pytest.mark.parametrize("elections", [0, 2])
async def test_a_rolled_back_majority_without_writes_stops_when_the_intact_member_starts(autojump_clock, elections):
    async with MemoryCluster(3) as cluster:
        intact, *others = cluster.members
        await trio.sleep(1)
        disks = [copy_disk(one) for one in others]
        for _ in range(elections):  # the intact member's term then stays ahead of the majority's
            await write(intact)
            await (leader := await cluster.wait_leader()).stop()
            await leader.start()
        await write(intact)
        for member in cluster.members:
            await member.stop()
        for member, disk in zip(others, disks, strict=True):
            set_disk(member, disk)
        await start_together(*others)
        assert await count_keys(others[0]) == 0
        await start_together(intact)
        assert not any([await is_serving(one) for one in cluster.members])
        assert any("has writes that this member lacks" in str(failure_of(one)) for one in others)


# -- other clusters


@pytest.mark.parametrize("order", ["running", "second", "last"])
async def test_listing_a_running_member_in_the_initial_cluster_does_not_found_a_second_cluster(autojump_clock, order):
    async with MemoryCluster(3, start=False) as cluster:
        first, *others = cluster.members
        configure(first, initial_cluster=listing(first))
        await first.start()
        await write_witness(cluster)
        await first.stop()
        configure(first, initial_cluster=listing(*cluster.members))
        others.insert(["running", "second", "last"].index(order), first)
        for member in others:
            await start_together(member)
        assert [await is_serving(one) for one in cluster.members] == [True, False, False]
        second = cluster.members[1]
        assert "which already serves cluster" in str(failure_of(second))
        assert "trioetcd join" in str(failure_of(second))
        await kill_all(cluster)
        await first.start()
        await join(cluster, second, first)


@pytest.mark.parametrize("bump", [0, 1000])
async def test_a_backup_that_is_restored_at_the_address_of_a_dead_member_does_not_stop_the_cluster(
    autojump_clock, tmp_path, bump
):
    async with MemoryCluster(3) as cluster:
        dead, leader = await follower_of(cluster)
        await write_witness(cluster)
        snapshot = await save_snapshot(leader, tmp_path)
        await dead.kill()
        configure(dead, initial_cluster=listing(dead))
        restore_member(dead, snapshot, bump=bump)
        await start_together(dead)
        assert "serves the same data as another cluster" in str(failure_of(dead))
        await write(leader)


@pytest.mark.parametrize("is_same_snapshot", [False, True])
async def test_members_that_etcdutl_restored_join_only_those_with_the_same_data(
    autojump_clock, tmp_path, is_same_snapshot
):
    async with MemoryCluster(3) as cluster:
        first, *others = cluster.members
        await first.client.put("key", "old")
        older = await save_snapshot(first, tmp_path)
        await first.client.put("key", "new")
        newer = await save_snapshot(first, tmp_path)
        await kill_all(cluster)
        restore_member(first, newer if is_same_snapshot else older, is_etcdutl=True)
        for member in others:
            restore_member(member, newer, is_etcdutl=True)
        await start_together(*cluster.members)
        assert [await is_serving(one) for one in cluster.members] == [is_same_snapshot, True, True]


@pytest.mark.parametrize("is_old_first", [False, True])
async def test_a_restored_majority_serves_although_an_old_member_ran_beside_it(autojump_clock, tmp_path, is_old_first):
    async with MemoryCluster(3) as cluster:
        old, *restored = cluster.members
        await write(old)
        snapshot = await save_snapshot(old, tmp_path)
        await write(old, 20)
        await kill_all(cluster)
        for member in restored:
            restore_member(member, snapshot, is_etcdutl=True)
        if is_old_first:
            await start_together(old, restored[0])
        await start_together(*(one for one in cluster.members if one.is_down), settle_seconds=3)
        if old.is_running:
            await old.stop()
        assert [await count_keys(one) for one in restored] == [5, 5]
