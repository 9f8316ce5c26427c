"""Members whose flags spell their peer URL differently than the member list does."""

import pytest
import trio

from tests.harness.mistakes import configure, failure_of, kill_all, listing, start_together
from tests.node.identity.names import name_server
from tests.node.remedies import assert_is_voter, write_witness
from tests.startup.observing import is_serving
from trioetcd.api import messages as m
from trioetcd.config import parse_url
from trioetcd.config.member import DEFAULT_PEER_URL
from trioetcd.peer.calls.replacement import ReplacementClient
from trioetcd.peer.timeouts import DEFAULT_TIMEOUTS
from trioetcd.testing.cluster import MemoryCluster

ADDRESS, CAPITALS, NAME = "http://10.0.0.1:2380", "http://Node0:2380", "http://node0:2380"
ADDRESSES = {"node0": "10.0.0.1"}


async def register(cluster, url):
    """Register the first member at `url`, and give it the flags of a member that was added and starts as `NAME`."""
    member = cluster.members[0]
    await cluster.client.call(m.MemberUpdateRequest(ID=member.id, peerURLs=[url]))
    await write_witness(cluster)
    await trio.sleep(6)
    configure(member, initial_advertise_peer_urls=(parse_url(NAME),))
    configure(member, initial_cluster=listing(*cluster.members), initial_cluster_state="existing")
    return member


async def leave_vacancy(cluster, member, registered):
    """Send only the first change of a replacement, for a member that is down. Return the leader."""
    await trio.sleep(8)
    leader = await cluster.wait_leader()
    client = ReplacementClient(
        dialer=cluster.network.host(member.name),
        cluster_id=(await leader.client.status()).header.cluster_id,
        peer_urls=[registered],
        timeouts=DEFAULT_TIMEOUTS,
    )
    await client.call(str(leader.config.listen_peer_urls[0]), m.MemberRemoveRequest(ID=member.id))
    return leader


async def test_a_force_with_capitals_in_the_url_stops_the_former_members(autojump_clock):
    async with MemoryCluster(3) as cluster:
        with name_server(cluster, ADDRESSES):
            member = await register(cluster, CAPITALS)
            await kill_all(cluster)
            configure(member, force_new_cluster=True)
            await member.start()
            assert CAPITALS not in member.parts.machine.lineage.record.former_urls
            await start_together(*cluster.others(member), settle_seconds=5)
            assert [await is_serving(one) for one in cluster.members] == [True, False, False]


async def test_a_force_with_capitals_in_the_url_is_refused_beside_a_quorum(autojump_clock):
    async with MemoryCluster(3) as cluster:
        with name_server(cluster, ADDRESSES):
            member = await register(cluster, CAPITALS)
            await member.stop()
            configure(member, force_new_cluster=True)
            await start_together(member, settle_seconds=0)
            assert "would create a second cluster" in str(failure_of(member))


async def test_a_force_without_a_peer_url_in_the_flags_asks_the_member_at_the_default_one(autojump_clock):
    async with MemoryCluster(2) as cluster:
        with name_server(cluster, {"127.0.0.1": "10.0.0.1"}):
            first, second = cluster.members
            await cluster.client.call(m.MemberUpdateRequest(ID=first.id, peerURLs=["http://127.0.0.1:2380"]))
            await write_witness(cluster)
            await kill_all(cluster)
            for member in (first, second):
                configure(member, initial_advertise_peer_urls=(DEFAULT_PEER_URL,), force_new_cluster=True)
                await start_together(member, settle_seconds=2)
            assert "would create a second cluster" in str(failure_of(second))


@pytest.mark.parametrize("is_interrupted", [False, True])
@pytest.mark.parametrize("registered", [CAPITALS, ADDRESS])
async def test_a_member_replaces_itself_however_it_was_registered(autojump_clock, registered, is_interrupted):
    async with MemoryCluster(3, auto_replace=True) as cluster:
        with name_server(cluster, ADDRESSES):
            member = await register(cluster, registered)
            await member.kill()
            member.wipe()
            if is_interrupted:  # between the removal and the addition
                await leave_vacancy(cluster, member, registered)
            with trio.fail_after(60):
                await member.start()
            await assert_is_voter(cluster, member)
            assert member.parts.machine.members.get(member.id).peer_urls == (registered,)


async def test_a_member_that_is_added_in_another_spelling_ends_the_vacancy(autojump_clock):
    async with MemoryCluster(3, auto_replace=True) as cluster:
        with name_server(cluster, ADDRESSES):
            member = await register(cluster, CAPITALS)
            await member.kill()
            member.wipe()
            leader = await leave_vacancy(cluster, member, CAPITALS)
            added = await leader.client.call(m.MemberAddRequest(peerURLs=[NAME], isLearner=True))
            await leader.client.call(m.MemberRemoveRequest(ID=added.member.ID))
            await start_together(member, settle_seconds=0)
            assert "was removed from its cluster" in str(failure_of(member))


async def test_applying_a_membership_change_still_compares_text(autojump_clock):
    """Members of earlier releases do, and all must reach the same member list."""
    async with MemoryCluster(1) as cluster:
        await cluster.client.call(m.MemberUpdateRequest(ID=cluster.members[0].id, peerURLs=[NAME]))
        added = await cluster.client.call(m.MemberAddRequest(peerURLs=[CAPITALS], isLearner=True))
        assert len(added.members) == 2


async def test_a_stale_name_does_not_let_a_member_replace_another(autojump_clock):
    """The empty member has the former address of a member that is down, whose name therefore leads to it."""
    addresses = {"node0": "10.0.0.1", "node1": "10.0.0.2"}
    async with MemoryCluster(4, auto_replace=True) as cluster:
        with name_server(cluster, addresses):
            empty, down, other, _ = cluster.members
            await other.client.call(m.MemberUpdateRequest(ID=down.id, peerURLs=["http://node1:2380"]))
            configure(down, initial_advertise_peer_urls=(parse_url("http://node1:2380"),))
            await register(cluster, NAME)
            await empty.kill()
            await trio.sleep(8)
            await other.client.call(m.MemberRemoveRequest(ID=empty.id))
            empty.wipe()
            await down.kill()
            addresses["node1"] = addresses["node0"]
            await trio.sleep(8)
            await start_together(empty, settle_seconds=0)
            assert other.parts.machine.members.knows(down.id)
            assert "was removed from its cluster" in str(failure_of(empty))
