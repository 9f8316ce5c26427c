"""Members are added, promoted, moved and removed during network and machine faults."""

from contextlib import suppress
from dataclasses import replace
from unittest.mock import patch

import pytest
import trio
from trio.testing import MockClock

from tests.node.faults import power_off_at
from tests.node.lagging import fall_behind, one_far_behind, slow_down_applier
from tests.node.v2.v2_calls import connected
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.client import EtcdError
from trioetcd.config import InitialMember, StartRefused, Url
from trioetcd.node.calls import ANYONE
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

HEALTH_SECONDS = 5.0


async def refusal_of(member: MemoryMember, request: object) -> str:
    """Return the error message with which a member rejects a request."""
    with pytest.raises(EtcdError) as refused:
        await member.client.call(request)
    return refused.value.message.rpartition("; ")[
        2
    ]  # the client's message starts by reporting that no endpoint is left


async def listed(member: MemoryMember) -> list[tuple[str, bool]]:
    """Return the names and learner flags that one member reports."""
    answer = await member.client.call(m.MemberListRequest())
    return sorted((one.name, one.isLearner) for one in answer.members)


async def test_a_cluster_grows_from_one_member_to_three_without_losing_data(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        await cluster.client.put("before", "1")
        for _ in range(2):
            await cluster.add_member()
        await cluster.wait_converged()
        for member in cluster.members:
            await member.client.put(member.name, "value")
        await cluster.wait_converged()
        assert await listed(cluster.members[2]) == [("m0", False), ("m1", False), ("m2", False)]
        leader = await cluster.wait_leader()
        await leader.kill()
        await cluster.wait_leader()
        await cluster.others(leader)[0].client.put("after", "2")
        for member in cluster.others(leader):
            keys = {kv.key for kv in (await member.client.get("", prefix=True)).kvs}
            assert keys == {b"before", b"m0", b"m1", b"m2", b"after"}


async def test_a_new_member_catches_up_from_a_snapshot(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, snapshot_count=5, snapshot_catchup_entries=2) as cluster:
        for number in range(30):
            await cluster.client.put(f"{number}", "value")
        member = await cluster.add_member()
        await cluster.wait_converged()
        assert (await member.client.get("", prefix=True, count_only=True)).count == 30
        await member.kill()
        await member.start()
        await cluster.wait_converged()


async def test_a_member_connects_to_a_peer_that_it_knows_only_from_a_snapshot(autojump_clock: MockClock) -> None:
    async with one_far_behind(strict_reconfig_check=False) as (cluster, behind):
        leader = await cluster.wait_leader()
        added = await cluster.call_member_add(is_learner=True, through=leader.client)
        await fall_behind(cluster, behind)
        cluster.heal()
        await cluster.wait_converged()
        peers = behind.parts.driver._transport.status().peers
        assert {peer.id for peer in peers} == {added.member.ID, *(one.id for one in cluster.others(behind))}


async def test_a_learner_rejects_most_calls_until_promoted(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        follower = cluster.others(leader)[0]
        await leader.client.put("key", "value")
        learner = await cluster.add_member(is_learner=True, through=follower.client)
        await cluster.wait_converged()
        refused = ErrorKind.NOT_SUPPORTED_FOR_LEARNER.message
        for request in (
            *(m.RangeRequest(key=b"key"), m.PutRequest(key=b"key"), m.TxnRequest(), m.MemberListRequest()),
            *(m.LeaseGrantRequest(TTL=9), m.LeaseLeasesRequest(), m.AlarmRequest(), m.CompactionRequest()),
            *(m.MemberAddRequest(), m.MemberRemoveRequest(), m.MemberUpdateRequest(), m.MemberPromoteRequest()),
        ):
            assert await refusal_of(learner, request) == refused, request
        found = await learner.client.call(m.RangeRequest(key=b"key", serializable=True))
        assert found.kvs[0].value == b"value"
        assert (await learner.client.call(m.StatusRequest())).isLearner
        await learner.view.probe_read(serializable=False)  # so it is healthy
        another = m.MemberAddRequest(peerURLs=["http://10.0.0.77:2380"], isLearner=True)
        assert await refusal_of(leader, another) == ErrorKind.TOO_MANY_LEARNERS.message
        await cluster.promote_member(learner, through=follower.client)
        await cluster.wait_converged()
        await learner.client.put("key", "newer")
        assert (await listed(learner))[3] == ("m3", False)
        for member in (leader, follower):
            assert (
                await refusal_of(member, m.MemberPromoteRequest(ID=learner.id)) == ErrorKind.MEMBER_NOT_LEARNER.message
            )
            assert await refusal_of(member, m.MemberPromoteRequest(ID=77)) == ErrorKind.MEMBER_NOT_FOUND.message
        assert leader.parts.promotion.succeeded == 1


@pytest.mark.parametrize("limit", [0, 3])
async def test_the_learner_limit_is_enforced(autojump_clock: MockClock, limit: int) -> None:
    async with MemoryCluster(3, max_learners=limit, strict_reconfig_check=False) as cluster:
        leader = await cluster.wait_leader()
        follower = cluster.others(leader)[0]
        follower.config = replace(follower.config, max_learners=1)
        adds = [m.MemberAddRequest(peerURLs=[f"http://10.0.1.{n}:2380"], isLearner=True) for n in range(limit + 1)]
        for request in adds[:-1]:
            await follower.kill()
            await follower.start()
            await leader.client.call(request)
        assert await refusal_of(leader, adds[-1]) == ErrorKind.TOO_MANY_LEARNERS.message
        assert len((await follower.client.member_list()).members) == 3 + limit


@pytest.mark.parametrize(("voters", "stopped", "is_promoted"), [(1, 0, False), (3, 1, False), (3, 0, True)])
async def test_a_learner_that_is_down_is_not_promoted_if_the_quorum_would_need_it(
    autojump_clock: MockClock, voters: int, stopped: int, is_promoted: bool
) -> None:
    async with MemoryCluster(voters) as cluster:
        leader = await cluster.wait_leader()
        learner = await cluster.add_member(is_learner=True)
        await cluster.wait_converged()
        request = m.MemberPromoteRequest(ID=learner.id)
        for member in (*cluster.others(leader)[:stopped], learner):
            await member.stop()
        await trio.sleep(1)
        if is_promoted:
            await leader.client.call(request)
        else:
            assert await refusal_of(leader, request) == ErrorKind.LEARNER_NOT_READY.message
        await leader.client.put("key", "value")
        await learner.start()
        if not is_promoted:
            await cluster.promote_member(learner, through=leader.client)


async def test_a_learner_that_lags_is_not_promoted(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        leader = await cluster.wait_leader()
        learner = await cluster.add_member(is_learner=True)
        await cluster.wait_converged()
        cluster.isolate(learner)
        for number in range(20):
            await leader.client.put(f"{number}", "value")
        request = m.MemberPromoteRequest(ID=learner.id)
        assert await refusal_of(leader, request) == ErrorKind.LEARNER_NOT_READY.message
        cluster.heal()
        await cluster.promote_member(learner)


@pytest.mark.parametrize("through", ["leader", "follower"])
async def test_a_learner_that_never_started_is_not_promoted_before_the_leader_has_applied_its_addition(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, through: str
) -> None:
    async with MemoryCluster(3, strict_reconfig_check=False) as cluster:
        leader = await cluster.wait_leader()
        follower = cluster.others(leader)[0]
        await cluster.wait_converged()
        slow_down_applier(monkeypatch, leader, entry_seconds=1)
        added = await follower.client.call(m.MemberAddRequest(peerURLs=["http://10.0.0.77:2380"], isLearner=True))
        assert leader.parts.machine.members.get(added.member.ID) is None
        request = m.MemberPromoteRequest(ID=added.member.ID)
        assert await refusal_of(leader if through == "leader" else follower, request) == (
            ErrorKind.LEARNER_NOT_READY.message
        )


async def test_a_learner_does_not_count_toward_quorum(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        learner = await cluster.add_member(is_learner=True)
        await cluster.wait_converged()
        await learner.kill()
        await cluster.client.put("key", "value")
        await learner.start()
        await cluster.wait_converged()


async def test_a_removed_follower_exits_and_cannot_restart(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        follower, other = cluster.others(leader)
        removed_at = trio.current_time()
        await trio.sleep(HEALTH_SECONDS + 1)
        await cluster.remove_member(follower, through=other.client)
        assert trio.current_time() - removed_at < HEALTH_SECONDS + 5
        with (
            suppress(StartRefused),
            trio.fail_after(10),
        ):  # the others disconnected it, possibly before it applied its removal
            await follower.start()
            await follower.wait_ended()
        await other.client.put("key", "value")
        await cluster.wait_converged()
        assert await listed(other) == sorted([(leader.name, False), (other.name, False)])


async def test_a_member_with_an_empty_log_learns_of_its_removal(autojump_clock: MockClock) -> None:
    """No peer connects to the member, so it must fetch the member list and dial its peers, as when it joined."""
    async with MemoryCluster(2) as cluster:
        leader = await cluster.wait_leader()
        added = await cluster.call_member_add(is_learner=True)
        cluster.network.partition(leader.name, "m2")
        member = cluster.new_member(added)
        await member.start()
        await trio.sleep(1)
        assert member.parts.driver.status().last_index == 0
        await member.kill()
        await cluster.remove_member(member)
        cluster.heal()
        await member.start()
        with trio.fail_after(30):
            await member.wait_ended()


async def test_a_follower_that_was_down_learns_of_its_removal(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        follower = cluster.others(leader)[0]
        await trio.sleep(HEALTH_SECONDS + 1)
        await follower.kill()
        await trio.sleep(HEALTH_SECONDS + 1)
        await leader.client.call(m.MemberRemoveRequest(ID=follower.id))
        await follower.start()
        with trio.fail_after(10):
            await follower.wait_ended()


@pytest.mark.parametrize("size", [2, 3])
async def test_the_cluster_survives_removing_its_leader(autojump_clock: MockClock, size: int) -> None:
    """With two members, the survivor must learn that the removal is committed, or there is no quorum."""
    async with MemoryCluster(size) as cluster:
        leader = await cluster.wait_leader()
        stays = cluster.others(leader)[0]
        await leader.client.put("before", "1")
        await trio.sleep(HEALTH_SECONDS + 1)
        await cluster.remove_member(leader)
        ended_at = trio.current_time()
        await cluster.wait_leader()
        assert trio.current_time() - ended_at < 3
        await stays.client.put("after", "2")
        await cluster.wait_converged()
        assert len(await listed(stays)) == size - 1
        with pytest.raises(StartRefused, match="permanently removed"):
            await leader.start()


async def test_a_removed_member_can_be_replaced(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        old = cluster.others(leader)[0]
        await trio.sleep(HEALTH_SECONDS + 1)
        await cluster.remove_member(old, through=leader.client)
        new = await cluster.add_member(through=leader.client)
        await cluster.wait_converged()
        assert len(await listed(new)) == 3


async def test_a_member_keeps_working_after_its_peer_url_changes(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        mover = cluster.others(leader)[0]
        moved = Url("http", "10.0.1.1", 2380)
        await mover.client.call(m.MemberUpdateRequest(ID=mover.id, peerURLs=[str(moved)]))
        await mover.stop()
        mover.config = replace(mover.config, listen_peer_urls=(moved,))
        await mover.start()
        await cluster.wait_converged()
        await mover.client.put("key", "value")
        await cluster.wait_converged()
        assert cluster.leader() is leader
        with patch("trioetcd.node.service.cluster.is_peer_url", return_value=True):  # as earlier releases propose
            bad = m.MemberUpdateRequest(ID=mover.id, peerURLs=["http://[", "h\u00e9", "ftp://h:1", "http://h:99999"])
            assert (await leader.client.call(bad)).members is not None
        await leader.client.put("key", "it goes on")


async def test_an_update_is_refused_unless_its_peer_urls_can_be_dialed(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, enable_v2=True) as cluster:
        leader = await cluster.wait_leader()
        await leader.client.put("key", "value")
        applied = leader.parts.machine.applied.index
        undialable = ("10.0.0.9:2380", "db:2380", "//db:2380", "", "ftp://db:1", "http://db", "http://[", "unix://")
        for urls in ([], ["http://db:2380", "db:2380"], *([url] for url in undialable)):
            with pytest.raises(EtcdError, match=r"member URLs are invalid: .*expected http://HOST:PORT"):
                await leader.client.call(m.MemberUpdateRequest(ID=leader.id, peerURLs=urls))
        async with connected(cluster, leader) as connection:  # v2 has etcd's check, which accepts an empty port
            fields, body = ((b"Content-Type", b"application/json"),), b'{"peerURLs": ["http://db:"]}'
            response = await connection.request("PUT", f"/v2/members/{leader.id:x}", fields, body)
            assert (response.status, b"cannot be dialed" in response.body) == (400, True)
        assert leader.parts.machine.applied.index == applied
        urls = ["HTTP://Db:02380/", "unix:///run/etcd/peer", "unix://a:1", "https://[fe80::1%eth0]:2380"]
        (updated,) = (await leader.client.call(m.MemberUpdateRequest(ID=leader.id, peerURLs=urls))).members
        assert updated.peerURLs == urls


async def test_concurrent_changes_are_all_applied(autojump_clock: MockClock) -> None:
    """etcd silently drops all but the first change, and the other callers wait until they time out."""
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        urls = [f"http://10.0.2.{number}:2380" for number in range(6)]

        async def update(member: MemoryMember, url: str) -> None:
            await member.client.call(m.MemberUpdateRequest(ID=leader.id, peerURLs=[*leader_urls, url]))

        leader_urls = [str(url) for url in leader.config.initial_advertise_peer_urls]
        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            for number, url in enumerate(urls):
                nursery.start_soon(update, cluster.members[number % 3], url)
        assert trio.current_time() - began < 5
        await cluster.wait_converged()


async def test_a_membership_change_waits_for_a_quorum_and_is_applied_once(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, strict_reconfig_check=False) as cluster:
        leader = await cluster.wait_leader()
        followers = cluster.others(leader)
        for one in followers:
            await one.kill()
        answered = trio.Event()

        async def add() -> None:
            request = m.MemberAddRequest(peerURLs=["http://10.0.2.1:2380"], isLearner=True)
            await leader.services.cluster.member_add(request, ANYONE)
            answered.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(add)
            await trio.sleep(60)
            assert not answered.is_set()
            for one in followers:
                await one.start()
            with trio.fail_after(30):
                await answered.wait()
        await cluster.wait_converged()
        assert len((await leader.client.call(m.MemberListRequest())).members) == 4


async def test_a_membership_change_survives_the_loss_of_the_leader(autojump_clock: MockClock) -> None:
    """A forwarded change is lost with the leader, so the follower forwards it to the next leader."""
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        follower, other = cluster.others(leader)
        await trio.sleep(HEALTH_SECONDS + 1)
        cluster.partition([int(leader.name[1:])], [int(follower.name[1:]), int(other.name[1:])])
        members = await follower.services.cluster.member_update(
            m.MemberUpdateRequest(ID=other.id, peerURLs=[str(other.config.listen_peer_urls[0]), "http://10.0.3.1:1"]),
            ANYONE,
        )
        assert len(members.members) == 3
        cluster.heal()
        await cluster.wait_converged()


async def test_concurrent_removals_cannot_break_the_quorum(autojump_clock: MockClock) -> None:
    """Two removals are each safe, but not together. The second is validated again after the first."""
    async with MemoryCluster(2) as cluster:
        leader = await cluster.wait_leader()
        (other,) = cluster.others(leader)
        await trio.sleep(HEALTH_SECONDS + 1)
        refused: list[str] = []

        async def remove(through: MemoryMember, member_id: int) -> None:
            try:
                await through.services.cluster.member_remove(m.MemberRemoveRequest(ID=member_id), ANYONE)
            except ApiError as error:
                refused.append(error.message)

        async with trio.open_nursery() as nursery:
            for number in (other.id, leader.id):
                nursery.start_soon(remove, leader, number)
        assert refused == [ErrorKind.MEMBER_NOT_ENOUGH_STARTED.message]


async def test_an_unknown_member_cannot_join(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        leader = await cluster.wait_leader()
        added = await cluster.call_member_add(is_learner=True)
        member = cluster.new_member(added)
        assert added.member is not None
        await leader.client.call(m.MemberRemoveRequest(ID=added.member.ID))
        with pytest.raises(StartRefused, match="member count is unequal: --initial-cluster names 2; add the member"):
            await member.start()
        await leader.client.call(m.MemberAddRequest(peerURLs=["http://10.0.7.7:2380"], isLearner=True))
        with pytest.raises(StartRefused, match="no match found for existing member"):
            await member.start()
        await leader.stop()
        with pytest.raises(StartRefused, match=r"cannot fetch cluster info .* \(http://10\.0\.0\.1:2380\)"):
            await member.start()


async def test_a_member_joins_while_another_new_member_has_no_log(autojump_clock: MockClock) -> None:
    """The quorum needs the joining member, so the other one has no entries yet. Neither may wait for the other."""
    async with MemoryCluster(1) as cluster:
        (alone,) = cluster.members
        for _ in range(2):
            added = await cluster.call_member_add(through=alone.client, is_learner=len(cluster.members) == 1)
            cluster.new_member(added)
        learner, voter = cluster.members[1:]
        urls = {one.name: one.config.initial_advertise_peer_urls for one in cluster.members}
        initial = tuple(InitialMember(name, urls[name]) for name in ("m1", "m0", "m2"))  # the learner is queried first
        for member in (learner, voter):
            member.config = replace(member.config, initial_cluster=initial)
        await trio.sleep(HEALTH_SECONDS)
        assert not alone.is_leader
        await learner.start()
        assert not learner.parts.machine.members.members()
        await voter.start()
        await cluster.wait_converged()


async def test_a_member_joins_although_the_first_peer_it_contacts_has_a_stale_member_list(
    autojump_clock: MockClock,
) -> None:
    """The quorum needs the joining member, so the learner that it contacts cannot know about it yet."""
    async with MemoryCluster(1) as cluster:
        (alone,) = cluster.members
        learner = await cluster.add_member(is_learner=True)
        await cluster.wait_converged()
        cluster.isolate(learner)
        voter = cluster.new_member(await cluster.call_member_add(through=alone.client))
        first, second, own = voter.config.initial_cluster
        if first.name == alone.name:
            first, second = second, first
        voter.config = replace(voter.config, initial_cluster=(first, second, own))
        await trio.sleep(HEALTH_SECONDS)
        assert not alone.is_leader
        cluster.heal()
        await voter.start()
        await cluster.wait_converged()


async def test_a_member_that_lost_its_disk_cannot_rejoin_with_its_old_id(autojump_clock: MockClock) -> None:
    """The member has no record of its earlier votes and acknowledgements."""
    async with MemoryCluster(1) as cluster:
        for _ in range(2):
            member = await cluster.add_member()
        await cluster.wait_converged()
        await member.kill()
        member.wipe()
        with pytest.raises(StartRefused, match="has run before, but there is no write-ahead log"):
            await member.start()


async def test_a_wiped_member_rejoins_with_unchanged_flags_after_being_removed_and_added_again(
    autojump_clock: MockClock,
) -> None:
    """This is how a pod that lost its volume restarts."""
    async with MemoryCluster(3) as cluster:
        await cluster.client.put("key", "value")
        lost = next(member for member in cluster.members if not member.is_leader)
        former, left = lost.id, cluster.others(lost)
        await lost.kill()
        lost.wipe()
        with pytest.raises(StartRefused, match="has run before, but there is no write-ahead log"):
            await lost.start()
        assert (await left[0].client.member_list()).members
        client = left[0].client
        await client.call(m.MemberRemoveRequest(ID=former))
        with pytest.raises(StartRefused, match=r"was removed from its cluster .* start it with `trioetcd join`"):
            await lost.start()
        urls = [str(url) for url in lost.config.initial_advertise_peer_urls]
        await cluster._when_healthy(lambda: client.call(m.MemberAddRequest(peerURLs=urls, isLearner=True)))
        await lost.start()
        await cluster.promote_member(lost, through=client)
        await cluster.wait_converged()
        assert lost.id != former
        assert (await lost.client.get("key")).kvs[0].value == b"value"


@pytest.mark.parametrize("missed", ["the addition", "the removal and the addition"])
@pytest.mark.parametrize("number", range(4))
async def test_a_replaced_member_rejoins_although_one_peer_lags(
    autojump_clock: MockClock, number: int, missed: str
) -> None:
    async with MemoryCluster(5) as cluster:
        *left, lost = cluster.members
        lagging, client = left[number], left[number - 1].client
        await cluster.wait_converged()
        await lost.kill()
        lost.wipe()
        if "removal" in missed:
            lagging.stall_disk()
        await cluster._when_healthy(lambda: client.call(m.MemberRemoveRequest(ID=lost.id)))
        await trio.sleep(10)
        lagging.stall_disk()
        urls = [str(url) for url in lost.config.initial_advertise_peer_urls]
        added = await cluster._when_healthy(lambda: client.call(m.MemberAddRequest(peerURLs=urls, isLearner=True)))
        await lost.start()
        assert lost.id == added.member.ID


@pytest.mark.parametrize("number", range(4))
async def test_a_wiped_member_cannot_rejoin_even_if_a_lagging_peer_never_saw_it_start(
    autojump_clock: MockClock, number: int
) -> None:
    async with MemoryCluster(5, start=False) as cluster:
        *left, lost = cluster.members
        async with trio.open_nursery() as nursery:
            for member in left:
                nursery.start_soon(member.start)
        leader = await cluster.wait_leader()
        if leader is left[number]:
            await leader.client.call(m.MoveLeaderRequest(targetID=left[number - 1].id))
        await trio.sleep(10)
        left[number].stall_disk()
        await lost.start()
        await lost.kill()
        lost.wipe()
        with pytest.raises(StartRefused, match="has run before"):
            await lost.start()


@pytest.mark.parametrize("operations", range(1, 60, 6))
async def test_a_member_that_crashes_while_joining_restarts_with_its_assigned_id(
    autojump_clock: MockClock, operations: int
) -> None:
    """After a power failure at any point of its first start, the member restarts with the ID that was added."""
    async with MemoryCluster(1) as cluster:
        await cluster.client.put("key", "value")
        added = await cluster.call_member_add(is_learner=True)
        member = cluster.new_member(added)
        power_off_at(member, operations)
        await member.start()
        await trio.sleep(2)
        if member.is_running:
            await member.kill()
        await member.wait_ended()
        member.before_operation = None
        await member.start()
        await cluster.wait_converged()
        assert added.member is not None
        assert member.id == added.member.ID
