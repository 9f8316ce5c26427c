"""Follows the remedies that running members, `join` and `member replace` print about the cluster's members."""

import re
from dataclasses import replace

import click
import pytest
import trio

from tests.harness.mistakes import at_address, copy_disk, restore_member, save_snapshot, set_disk
from tests.node.maintenance.stored_data import rot
from tests.node.remedies import (
    WITNESS,
    assert_is_voter,
    error_of,
    join,
    peer_url,
    replace_as_advised,
    run_replace,
    write_witness,
)
from tests.startup.observing import Logs, follower_of, write
from trioetcd.api import messages as m
from trioetcd.cli.ctl.exits import Refusal
from trioetcd.config import InitialMember, StartRefused
from trioetcd.node.identity.standing import Standing
from trioetcd.peer.identity.fetching import StatementFetcher
from trioetcd.storage.schema import REVISION_PREFIX, prefix_end
from trioetcd.testing.cluster import MemoryCluster


def spare(cluster, name="spare", host="10.0.1.1"):
    """Add a stopped machine that the cluster does not know, whose --initial-cluster lists the running members."""
    member = cluster._make_member(replace(cluster.members[0].config, name=name, initial_cluster_state="existing"))
    at_address(member, host)
    listed = [InitialMember(one.name, one.config.initial_advertise_peer_urls) for one in (*cluster.running, member)]
    member.config = replace(member.config, initial_cluster=tuple(listed))
    cluster.members = (*cluster.members, member)
    return member


async def refusal_of(command, *args):
    try:
        await command(*args)
    except* (StartRefused, Refusal, click.ClickException) as refusals:
        (refusal,) = refusals.exceptions
    return str(refusal)


# -- corruption


@pytest.mark.parametrize("place", ["leader", "follower"])
@pytest.mark.parametrize("address", ["same", "new"])
async def test_replacing_the_member_that_the_corrupt_alarm_names(autojump_clock, place, address):
    logs = Logs()
    settings = {"corrupt_check_interval_seconds": 8.0, "snapshot_count": 3, "snapshot_catchup_entries": 1}
    async with logs.cluster(**settings) as cluster:
        healthy, leader = await follower_of(cluster)
        corrupt = leader if place == "leader" else next(one for one in cluster.others(leader) if one is not healthy)
        await write(leader, 10)
        await write_witness(cluster)
        rot(corrupt)
        await trio.sleep(12)
        line = logs.of(leader, "detected inconsistent keys on a member")[0]
        assert line["member_id"] == f"{corrupt.id:x}"
        remedy = line["remedy"]
        if remedy.startswith("stop that member"):  # a corrupt leader would send its own snapshot to the replacement
            await corrupt.stop()
            await cluster.wait_leader()
        if address == "same":
            (new := corrupt).wipe()
        else:
            new = spare(cluster)
        (old,) = re.findall(r"trioetcd member replace (\S+) PEER-URL", remedy)
        await run_replace(cluster, healthy, old, peer_url(new), new)
        assert remedy.endswith("run `trioetcd alarm disarm`")
        for alarm in (await healthy.client.call(m.AlarmRequest())).alarms:
            await healthy.client.call(m.AlarmRequest(m.AlarmAction.DEACTIVATE, alarm.memberID, alarm.alarm))
        await trio.sleep(20)
        assert not (await healthy.client.call(m.AlarmRequest())).alarms
        await assert_is_voter(cluster, new)


@pytest.mark.parametrize("is_own", [True, False], ids=["its own keys", "a peer's keys"])
async def test_replacing_a_member_after_the_initial_corruption_check(autojump_clock, is_own):
    async with MemoryCluster(3, initial_corrupt_check=True) as cluster:
        starting, leader = await follower_of(cluster)
        corrupt = starting if is_own else next(one for one in cluster.others(leader) if one is not starting)
        await write_witness(cluster)
        rot(corrupt)
        await starting.stop()
        message = await error_of(starting)
        assert "identify the corrupt member, stop it and start the others" in message
        if not is_own:
            await corrupt.stop()
            await starting.start()
        corrupt.wipe()
        await replace_as_advised(cluster, corrupt, leader, message)
        await assert_is_voter(cluster, corrupt)


async def test_replacing_a_member_whose_database_lacks_a_revision(autojump_clock):
    async with MemoryCluster(3) as cluster:
        member, leader = await follower_of(cluster)
        await write_witness(cluster)
        await member.stop()
        await member.start()  # empties its cache
        engine = member.parts.machine.engine
        *_, (key, _) = engine.range(REVISION_PREFIX, prefix_end(REVISION_PREFIX))
        engine.write([(key, None)])
        with pytest.raises(LookupError, match="replace this member"):
            member.parts.machine.store.get(WITNESS.encode())
        await member.stop()
        member.wipe()
        await run_replace(cluster, leader, member.name, peer_url(member), member)
        await assert_is_voter(cluster, member)


async def test_adding_a_member_with_a_foreign_log_again(autojump_clock, monkeypatch):
    monkeypatch.setattr(Standing, "judge", lambda *_: None)  # as between earlier releases, which compare no histories
    fetch_all = StatementFetcher.fetch_all

    async def no_statements(*_):
        return {}

    logs = Logs()
    async with logs.cluster() as cluster:
        await write(cluster.members[0], 30)
        await cluster.wait_converged()
        foreign = copy_disk(cluster.members[0])
        for member in cluster.members:
            await member.kill()
            member.wipe()
        await cluster.start_all()
        await write_witness(cluster)
        member = cluster.members[0]
        await member.stop()
        leader = await cluster.wait_leader()
        set_disk(member, foreign)
        monkeypatch.setattr(StatementFetcher, "fetch_all", no_statements)
        await member.start()
        monkeypatch.setattr(StatementFetcher, "fetch_all", fetch_all)
        await trio.sleep(6)
        assert logs.of(leader, "remove the member and add it again with an empty data directory")
        await leader.client.call(m.MemberRemoveRequest(ID=member.id))
        await member.wait_ended()
        await join(cluster, member, leader)


# -- cluster ID mismatch


@pytest.mark.parametrize("remedy", ["join", "correct the data directory", "correct the peer URL"])
async def test_a_member_of_another_cluster(autojump_clock, remedy):
    logs = Logs()
    async with logs.cluster(start=False) as cluster:
        *others, odd = cluster.members
        config = odd.config
        for member in cluster.members:
            member.config = replace(member.config, initial_cluster_token="another cluster")
        await cluster.start_all()
        await write(odd)
        foreign = copy_disk(odd)
        for member in cluster.members:
            await member.kill()
            member.wipe()
            member.config = replace(member.config, initial_cluster_token=config.initial_cluster_token)
        async with trio.open_nursery() as nursery:
            for member in others if remedy == "join" else cluster.members:
                nursery.start_soon(member.start)
        await write_witness(cluster)
        if odd.is_running:
            await odd.stop()
        own = copy_disk(odd)
        set_disk(odd, foreign)
        if remedy == "join":
            # With the new token, it would look like the only intact member of a cluster whose flags were changed.
            odd.config = replace(odd.config, initial_cluster_token="another cluster")
        await odd.start()
        await trio.sleep(3)

        assert logs.of(odd, "To add this member to it, run `trioetcd join` with a new --data-dir")
        assert logs.of(odd, "one of the two is using the wrong data directory or peer URL")
        assert logs.of(others[0], "`trioetcd member list` against each to find out which. A member without a quorum")
        (listed,) = (one for one in (await others[0].client.member_list()).members if one.peerURLs == [peer_url(odd)])
        with trio.move_on_after(2) as waiting:
            await odd.client.member_list()
        assert waiting.cancelled_caught

        await odd.stop()
        if remedy == "join":
            assert logs.of(odd, "after `trioetcd member remove` if that cluster already lists this peer URL")
            await others[0].client.call(m.MemberRemoveRequest(ID=listed.ID))
            await join(cluster, odd, others[0])
            return
        if remedy == "correct the peer URL":  # the other cluster's member keeps the address
            await odd.start()
            odd = spare(cluster, "moved")
            odd.config = replace(odd.config, name=config.name)
            await others[0].client.call(m.MemberUpdateRequest(ID=listed.ID, peerURLs=[peer_url(odd)]))
            cluster.members = (*others, odd)
        set_disk(odd, own)
        await odd.start()
        await trio.sleep(5)
        await assert_is_voter(cluster, odd)


# -- different histories


@pytest.mark.parametrize("kept", ["forced", "restored"])
async def test_keeping_the_history_of_a_minority(autojump_clock, tmp_path, kept):
    logs = Logs()
    async with logs.cluster() as cluster:
        member, leader = await follower_of(cluster)
        await write_witness(cluster)
        snapshot = await save_snapshot(leader, tmp_path)
        await member.stop()
        if kept == "restored":
            restore_member(member, snapshot)
        member.config = replace(member.config, force_new_cluster=kept == "forced")
        cluster.isolate(member)
        await member.start()
        if kept == "forced":  # without a write of its own, it would stop
            await write(member)
            await write(leader)
        cluster.heal()
        (line, *_) = await cluster.wait_for(lambda: logs.of(leader, "choose the history to keep"), "the refusal")
        remedy = line["remedy"]
        for other in cluster.others(member):
            await other.stop()
        if kept == "restored":  # alone, it has no quorum, and `recover` advises this
            assert "run `trioetcd recover`" in remedy
            await member.stop()
            member.config = replace(member.config, force_new_cluster=True)
            await member.start()
        assert "use trioetcd join" in await refusal_of(run_replace, cluster, member, leader.name, peer_url(leader))
        for other in cluster.others(member):
            await join(cluster, other, member)


# -- unreachable members


async def test_opening_the_firewall(autojump_clock):
    logs = Logs()
    async with logs.cluster() as cluster:
        member, leader = await follower_of(cluster)
        await write_witness(cluster)
        cluster.network.block_dials(leader.name, member.name)
        cluster.network.drop_connections(leader.name, member.name)
        await trio.sleep(20)
        assert logs.of(member, "a peer cannot connect to this member; check the firewall")
        cluster.network.block_dials(leader.name, member.name, is_blocked=False)
        await trio.sleep(10)
        logs.entries.clear()
        await trio.sleep(70)
        assert not logs.of(member, "cannot connect")
        await assert_is_voter(cluster, member)


async def test_correcting_the_peer_url_that_a_peer_cannot_reach(autojump_clock):
    logs = Logs()
    async with logs.cluster() as cluster:
        member, leader = await follower_of(cluster)
        await write_witness(cluster)
        await member.stop()
        at_address(member, "10.0.1.1")
        await member.start()
        await cluster.wait_for(lambda: logs.of(member, "check the firewall, the peer URLs"), "the warning")
        await leader.client.call(m.MemberUpdateRequest(ID=member.id, peerURLs=[peer_url(member)]))
        await trio.sleep(10)
        logs.entries.clear()
        await trio.sleep(70)
        assert not logs.of(member, "cannot connect")
        await assert_is_voter(cluster, member)


# -- join


@pytest.mark.parametrize(
    ("name", "host", "remedy"),
    [
        ("m0", "10.0.1.1", "choose a different --name"),
        ("spare", "10.0.0.1", "choose a different URL"),
        ("spare", "127.0.0.1", "set --initial-advertise-peer-urls and --listen-peer-urls to an address that they can"),
    ],
)
async def test_joining_with_corrected_flags(autojump_clock, name, host, remedy):
    async with MemoryCluster(1) as cluster:
        (first,) = cluster.members
        await write_witness(cluster)
        member = spare(cluster)
        config = member.config
        at_address(member, host, name=name)
        assert remedy in await refusal_of(join, cluster, member, first)
        member.config = config
        await join(cluster, member, first)


async def test_joining_again_immediately_after_a_failed_start(autojump_clock):
    """The failed attempt removes the member that it has added, and a member's ID is derived from the current second."""
    async with MemoryCluster(1) as cluster:
        (first,) = cluster.members
        await write_witness(cluster)
        member = spare(cluster)
        for _ in range(3):
            with member.filesystem.lock(member.config.data_dir), pytest.RaisesGroup(StartRefused):
                await join(cluster, member, first, is_wiped=False)
        await join(cluster, member, first)


async def test_replacing_instead_of_joining(autojump_clock):
    async with MemoryCluster(3) as cluster:
        member, leader = await follower_of(cluster)
        await write_witness(cluster)
        await member.stop()
        message = await refusal_of(join, cluster, member, leader)
        assert "has lost its data, run `trioetcd member replace" in message
        await replace_as_advised(cluster, member, leader, message)
        await assert_is_voter(cluster, member)


# -- member replace


@pytest.mark.parametrize("remedy", ["give the new member another URL", "first to discard its data"])
async def test_replacing_a_running_member_at_its_own_address(autojump_clock, remedy):
    async with MemoryCluster(3) as cluster:
        new = old = (await follower_of(cluster))[0]
        leader = cluster.leader()
        await write_witness(cluster)
        assert remedy in await refusal_of(run_replace, cluster, leader, old.name, peer_url(old))
        if "another URL" in remedy:
            new = spare(cluster)
        else:
            await old.stop()
            old.wipe()
        await run_replace(cluster, leader, old.name, peer_url(new), new)
        await trio.sleep(10)
        await assert_is_voter(cluster, new)


@pytest.mark.parametrize("remedy", ["Choose another URL", "finish with"])
async def test_replacing_a_member_at_the_address_of_a_voter(autojump_clock, remedy):
    async with MemoryCluster(3) as cluster:
        old, leader = await follower_of(cluster)
        await write_witness(cluster)
        await join(cluster, new := spare(cluster), leader)
        message = await refusal_of(run_replace, cluster, leader, old.name, peer_url(new))
        assert remedy in message
        if remedy == "finish with":
            (member_id,) = re.findall(r"trioetcd member remove (\w+)$", message, re.MULTILINE)
            await leader.client.call(m.MemberRemoveRequest(ID=int(member_id, 16)))
        else:
            new = spare(cluster, "another", "10.0.1.2")
            await run_replace(cluster, leader, old.name, peer_url(new), new)
        await old.wait_ended()
        await assert_is_voter(cluster, new)


async def test_replacing_the_only_voter_while_it_runs(autojump_clock):
    async with MemoryCluster(1) as cluster:
        (old,) = cluster.members
        await write_witness(cluster)
        new = spare(cluster)
        cluster.members = (new,)  # so that the command finds the old member unreachable
        message = await refusal_of(run_replace, cluster, old, old.name, peer_url(new))
        assert "it must be running until the new member has copied its data" in message
        cluster.members = (old, new)
        await run_replace(cluster, old, old.name, peer_url(new), new)
        await old.wait_ended()
        await cluster.wait_leader()
        await assert_is_voter(cluster, new)


async def test_replacing_one_of_two_members_with_the_same_name(autojump_clock):
    async with MemoryCluster(3) as cluster:
        old, leader = await follower_of(cluster)
        await write_witness(cluster)
        config = old.config
        await old.stop()
        old.config = replace(config, name=leader.name)
        await old.start()
        await trio.sleep(1)
        await old.stop()
        message = await refusal_of(run_replace, cluster, leader, leader.name, peer_url(old))
        assert "use an ID from `trioetcd member list`" in message
        (listed,) = (one for one in (await leader.client.member_list()).members if one.peerURLs == [peer_url(old)])
        old.config = config
        old.wipe()
        await run_replace(cluster, leader, f"{listed.ID:x}", peer_url(old), old)
        await assert_is_voter(cluster, old)


async def test_joining_instead_of_replacing(autojump_clock):
    async with MemoryCluster(1) as cluster:
        (first,) = cluster.members
        await write_witness(cluster)
        new = spare(cluster)
        assert "use trioetcd join" in await refusal_of(run_replace, cluster, first, new.name, peer_url(new))
        await join(cluster, new, first)
