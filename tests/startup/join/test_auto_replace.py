"""A member with `--auto-replace` that has lost its data replaces its former self."""

import errno
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path

import pytest
import trio

from tests.harness import earlier_members
from tests.harness.mistakes import at_address, copy_disk, failure_of, set_disk, try_start
from tests.harness.releases import PREVIOUS
from tests.node.identity.twins import stale_name
from tests.node.remedies import (
    WITNESS,
    assert_is_voter,
    error_of,
    join,
    peer_url,
    replace_as_advised,
    write_witness,
)
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code
from trioetcd.client import EtcdError
from trioetcd.config import InitialMember, StartRefused, Url
from trioetcd.peer.calls.replacement import ReplacementClient
from trioetcd.peer.calls.requests import get, send
from trioetcd.peer.errors import PeerRefused
from trioetcd.peer.timeouts import DEFAULT_TIMEOUTS
from trioetcd.storage.members import Membership
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import open_client


@asynccontextmanager
async def healing_cluster(size=3, **settings):
    async with MemoryCluster(size, auto_replace=True, **settings) as cluster:
        await write_witness(cluster)
        await trio.sleep(6)  # the connections now count as stable
        yield cluster


def follower(cluster):
    return cluster.others(cluster.leader())[0]


async def lose_disk(member):
    await member.kill()
    member.wipe()


def listed(member):
    return member.parts.machine.members.members()


async def wait_healed(cluster):
    """Wait until every machine runs a voter, there are no other members, and all have the same state."""

    def is_healed():
        running = cluster.running
        ids = sorted(one.id for one in running)
        return len(running) == len(cluster.members) and all(
            [(row.id, row.is_learner) for row in listed(one)] == [(number, False) for number in ids] for one in running
        )

    await cluster.wait_for(is_healed, "every member to be a voter", timeout_seconds=120)


async def supervise(member, *, may_boot_alone=False):
    """Restart a member that was killed. An empty member that found no peer may also exit when it meets them."""
    while True:
        if member.is_down:
            await try_start(member)
        await member.wait_ended()
        if (failure := failure_of(member)) is not None:
            assert may_boot_alone, failure
            assert "has run before on another data directory" in str(failure)
        await trio.sleep(0.5)


@asynccontextmanager
async def supervised_under_writes(cluster):
    """Yield a nursery. Afterward, wait until the cluster has healed, and check every acknowledged write."""
    prefix, acknowledged = f"{trio.current_time()}/", set()

    async def write():
        for number in count():
            with trio.move_on_after(2), suppress(EtcdError):  # the write then has no promise
                await cluster.client.put(f"{prefix}{number}", "value")
                acknowledged.add(f"{prefix}{number}".encode())
            await trio.sleep(0.4)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(write)
        yield nursery
        await wait_healed(cluster)
        nursery.cancel_scope.cancel()
    await cluster.wait_converged()
    for member in cluster.members:
        assert acknowledged <= {one.key for one in (await member.client.get(prefix, prefix=True)).kvs}
        assert await member.client.get_value(WITNESS) == b"intact"


def peer_client(cluster, claimed, cluster_id=None):
    """Return a client for the replacement requests, which claims the peer URL `claimed`."""
    cluster_id = cluster_id or cluster.running[0].view.services.cluster._headers.at(0).cluster_id
    dialer = cluster.network.host("client")
    return ReplacementClient(dialer=dialer, cluster_id=cluster_id, peer_urls=[claimed], timeouts=DEFAULT_TIMEOUTS)


async def interrupt_after_removal(cluster, member, through):
    """Leave the cluster as if the member had lost its disk, and was killed right after removing its former self."""
    await lose_disk(member)
    await trio.sleep(1)
    await peer_client(cluster, peer_url(member)).call(peer_url(through), m.MemberRemoveRequest(ID=member.id))


# -- healing


@pytest.mark.parametrize("state", ["new", "existing"])
@pytest.mark.parametrize("snapshot_count", [100_000, 5])
async def test_every_member_in_turn_replaces_itself(autojump_clock, state, snapshot_count):
    async with healing_cluster(snapshot_count=snapshot_count, snapshot_catchup_entries=2) as cluster:
        for member in (cluster.leader(), *cluster.others(cluster.leader()), cluster.leader()):
            former = member.id
            async with supervised_under_writes(cluster):
                await lose_disk(member)
                member.config = replace(member.config, initial_cluster_state=state)
                await member.start()
            assert member.parts.machine.members.is_removed(former)


async def test_a_member_with_a_wal_directory_replaces_itself(autojump_clock):
    async with healing_cluster() as cluster:
        member = follower(cluster)
        await lose_disk(member)
        member.config = replace(member.config, wal_dir=Path("/volume"))
        await member.start()
        await assert_is_voter(cluster, member)


async def test_clients_never_meet_the_learner(autojump_clock):
    async with healing_cluster(disk_seconds=0.05) as cluster:
        await lose_disk(member := follower(cluster))
        await member.start()
        with trio.fail_after(5):
            await member.client.put("the first request", "succeeds")


async def test_a_member_whose_usual_command_is_join_replaces_itself(autojump_clock):
    async with healing_cluster() as cluster:
        await lose_disk(member := follower(cluster))
        await join(cluster, member, cluster.leader())


@pytest.mark.parametrize("second", ["intact", "lagging"])
async def test_an_empty_member_that_boots_first_after_a_power_failure_replaces_itself(autojump_clock, second):
    """It finds no peer, so it writes bootstrap entries. Only the intact member has the last acknowledged write."""
    async with healing_cluster() as cluster, trio.open_nursery() as nursery:
        member = cluster.leader()
        former, (intact, lagging) = member.id, cluster.others(member)
        await lagging.kill()
        await member.client.put("acknowledged", "by two members")
        await intact.kill()
        await lose_disk(member)
        nursery.start_soon(partial(supervise, member, may_boot_alone=True))
        for one in (intact, lagging) if second == "intact" else (lagging, intact):
            await trio.sleep(10)
            await one.start()
        await wait_healed(cluster)
        await cluster.wait_converged()
        assert member.id != former
        assert await member.client.get_value("acknowledged") == b"by two members"
        nursery.cancel_scope.cancel()


async def test_a_founder_replaces_itself_once_it_lists_the_members_that_joined(autojump_clock):
    async with healing_cluster(1) as cluster:
        (founder,) = cluster.members
        for _ in range(2):
            await cluster.promote_member(await cluster.add_member(is_learner=True))
        await lose_disk(founder)
        everyone = tuple(InitialMember(one.name, one.config.initial_advertise_peer_urls) for one in cluster.members)
        founder.config = replace(founder.config, initial_cluster=everyone)
        await founder.start()
        await assert_is_voter(cluster, founder)


@pytest.mark.parametrize("is_interrupted", [False, True])
async def test_the_advertised_url_may_be_spelled_differently_than_the_registered_one(autojump_clock, is_interrupted):
    urls = [Url("http", "127.0.0.1", port) for port in (1, 2, 3)]
    initial = tuple(InitialMember(f"m{number}", (url,)) for number, url in enumerate(urls))
    async with MemoryCluster(3, start=False, auto_replace=True, initial_cluster=initial) as cluster:
        for member, url in zip(cluster.members, urls, strict=True):
            advertised = (Url("http", "localhost", url.port),)
            member.config = replace(member.config, listen_peer_urls=(url,), initial_advertise_peer_urls=advertised)
        await cluster.start_all()
        await write_witness(cluster)
        await trio.sleep(6)
        await lose_disk(member := follower(cluster))
        if is_interrupted:
            await trio.sleep(1)
            own, through = (str(one.config.listen_peer_urls[0]) for one in (member, cluster.leader()))
            await peer_client(cluster, own).call(through, m.MemberRemoveRequest(ID=member.id))
        await member.start()
        await assert_is_voter(cluster, member)


@pytest.mark.parametrize("earlier", [("m0", "m1"), ("m2",)], ids=["the peers", "the empty member"])
async def test_a_replacement_works_beside_the_previous_release(autojump_clock, earlier):
    with earlier_members.running_releases(dict.fromkeys(earlier, PREVIOUS)):
        async with healing_cluster() as cluster:
            await lose_disk(member := cluster.members[2])
            await member.start()
            await wait_healed(cluster)
            await assert_is_voter(cluster, member)


async def test_no_credentials_are_needed(autojump_clock):
    async with healing_cluster(bcrypt_cost=4) as cluster:
        for request in (
            m.AuthUserAddRequest(name="root", password="secret"),
            m.AuthUserGrantRoleRequest(user="root", role="root"),
            m.AuthEnableRequest(),
        ):
            await cluster.client.call(request)
        await lose_disk(member := follower(cluster))
        await member.start()
        await wait_healed(cluster)
        await cluster.wait_converged()
        async with open_client(cluster.network, [member.client_url], None, credentials=("root", "secret")) as client:
            assert await client.get_value(WITNESS) == b"intact"


@pytest.mark.parametrize("max_learners", [1, 2])
async def test_two_of_five_members_replace_themselves_at_once(autojump_clock, max_learners):
    async with healing_cluster(5, max_learners=max_learners) as cluster, supervised_under_writes(cluster) as nursery:
        for member in (cluster.leader(), follower(cluster)):
            await lose_disk(member)
            nursery.start_soon(member.start)


async def test_one_of_five_members_replaces_itself_while_another_is_down(autojump_clock):
    async with healing_cluster(5) as cluster, supervised_under_writes(cluster):
        down, member, *_ = cluster.others(cluster.leader())
        await down.kill()
        await lose_disk(member)
        await member.start()
        await cluster.wait_for(lambda: member.id in member.parts.machine.applied.conf_state.voters, "the promotion")
        await down.start()


async def test_two_interrupted_replacements_survive_restarts_and_each_other(autojump_clock):
    async with healing_cluster(5) as cluster:
        leader = cluster.leader()
        lost = cluster.others(leader)[:2]
        for member in lost:
            await interrupt_after_removal(cluster, member, leader)
        for member in cluster.running:
            await member.kill()
        async with supervised_under_writes(cluster):
            for member in cluster.members:
                if member not in lost:
                    await member.start()
            await cluster.start_all()


async def test_a_lost_successor_is_replaced_even_if_the_first_peer_to_respond_does_not_know_it(autojump_clock):
    """The successor has no name yet, but it may have acknowledged entries."""
    async with healing_cluster(5) as cluster, trio.open_nursery() as nursery:
        leader = cluster.leader()
        member, lagging, *others = cluster.others(leader)
        for one in (leader, *others):
            cluster.network.partition(lagging.name, one.name)
            cluster.network.block_dials(member.name, one.name)
        await interrupt_after_removal(cluster, member, leader)
        await trio.sleep(10)
        added = await peer_client(cluster, peer_url(member)).call(peer_url(leader), m.MemberAddRequest())
        nursery.start_soon(member.start)
        await trio.sleep(10)
        cluster.heal()
        for one in (leader, *others):
            cluster.network.block_dials(member.name, one.name, is_blocked=False)
        await wait_healed(cluster)
        assert member.id != added.member.ID


async def test_a_learner_is_replaced_by_a_learner(autojump_clock):
    async with healing_cluster() as cluster:
        learner = await cluster.add_member(is_learner=True)
        for _ in range(2):
            await trio.sleep(10)
            former = learner.id
            await lose_disk(learner)
            await learner.start()
            await trio.sleep(10)
            await cluster.wait_converged()
            assert [one.id for one in listed(learner) if one.is_learner] == [learner.id] != [former]


async def test_a_member_that_the_operator_added_starts_as_usual(autojump_clock):
    async with healing_cluster() as cluster:
        added = await cluster.call_member_add(is_learner=True)
        await (learner := cluster.new_member(added)).start()
        await trio.sleep(10)
        assert [one.id for one in listed(learner) if one.is_learner] == [added.member.ID]


# -- interruptions


class Steps:
    """Counts a replacement's steps, and calls `interrupt` at step `number`.

    A step is a connection of the empty member, or a membership change that any member applies.
    """

    def __init__(self, cluster, member, monkeypatch):
        self.taken, self.number, self.interrupt = [], -1, None
        dial, apply = cluster.network.dial, Membership.apply

        async def counting_dial(name, url):
            if name == member.name:
                self.take(f"dial {url}")
            return await dial(name, url)

        def counting_apply(membership, change, *, index):
            apply(membership, change, index=index)
            if index > self.first_index:
                trio.lowlevel.current_trio_token().run_sync_soon(self.take, f"apply {change.type.name}")

        monkeypatch.setattr(cluster.network, "dial", counting_dial)
        monkeypatch.setattr(Membership, "apply", counting_apply)

    def take(self, step):
        self.taken.append(step)
        if len(self.taken) == self.number:
            self.interrupt()


@pytest.mark.parametrize("fault", ["killed", "loses its disk again", "the leader is killed", "all are killed"])
async def test_a_replacement_survives_a_fault_at_every_step(autojump_clock, monkeypatch, fault):
    """The number of steps varies, so the enumeration ends after three replacements in a row have had too few."""
    interrupted, finished = set(), 0
    for number in count(1):
        with monkeypatch.context() as patches:
            async with healing_cluster() as cluster:
                steps = await replace_with_fault(cluster, patches, fault, number)
        finished = finished + 1 if len(steps) < number else 0
        if finished == 3:
            break
        interrupted.update(steps[number - 1 : number])
    assert {"apply REMOVE_NODE", "apply ADD_LEARNER_NODE", "apply ADD_NODE"} < interrupted
    assert any(step.startswith("sync") for step in interrupted) == (fault == "killed")


async def replace_with_fault(cluster, monkeypatch, fault, number):
    leader, member = cluster.leader(), follower(cluster)
    victims = {"the leader is killed": [leader], "all are killed": cluster.members}.get(fault, [member])
    await lose_disk(member)
    steps = Steps(cluster, member, monkeypatch)
    if fault == "killed":  # each of its disk operations is a step too
        member.before_operation = steps.take

    async def wipe_when_down():
        await member.wait_ended()
        member.wipe()

    def interrupt():
        for victim in victims:
            victim.power_off()
        if fault == "loses its disk again":
            nursery.start_soon(wipe_when_down)

    steps.number, steps.interrupt, steps.first_index = number, interrupt, leader.parts.machine.applied.index
    async with supervised_under_writes(cluster) as nursery:
        for one in cluster.members:
            nursery.start_soon(partial(supervise, one, may_boot_alone=one is member and fault == "all are killed"))
        await wait_healed(cluster)
        await trio.sleep(0.01)
        steps.number, taken = -1, [*steps.taken]
    return taken


# -- a removed member stays removed


@pytest.mark.parametrize("state", ["new", "existing"])
@pytest.mark.parametrize("when", ["before the loss", "after its own removal", "as a learner", "after a replacement"])
async def test_a_member_that_the_operator_removed_stays_removed(autojump_clock, when, state):
    async with healing_cluster() as cluster:
        leader, member = cluster.leader(), follower(cluster)
        removed = member.id
        if when == "before the loss":
            await lose_disk(member)
        else:
            await interrupt_after_removal(cluster, member, leader)
        if when == "as a learner":
            added = await peer_client(cluster, peer_url(member)).call(peer_url(leader), m.MemberAddRequest())
            removed = added.member.ID
        elif when == "after a replacement":
            await member.start()
            await wait_healed(cluster)
            await lose_disk(member)
            removed = member.id
        with pytest.raises(EtcdError, match="member not found") if when == "after its own removal" else nullcontext():
            await leader.client.call(m.MemberRemoveRequest(ID=removed))

        member.config = replace(member.config, initial_cluster_state=state)
        message = await error_of(member)
        assert "was removed from its cluster" in message
        assert len(listed(leader)) == 2

        assert "`trioetcd join`" in message
        await join(cluster, member, leader)


async def test_a_vacancy_ends_when_the_operator_fills_it(autojump_clock):
    async with healing_cluster() as cluster:
        leader, member = cluster.leader(), follower(cluster)
        await interrupt_after_removal(cluster, member, leader)
        added = await leader.client.call(m.MemberAddRequest(peerURLs=[peer_url(member)], isLearner=True))
        await leader.client.call(m.MemberRemoveRequest(ID=added.member.ID))
        assert "was removed from its cluster" in await error_of(member)


# -- refusals


def twin_of(cluster, member):
    """Return another machine with the flags of `member` and an empty disk. It listens at another address."""
    twin = cluster._make_member(replace(member.config, name="twin"))
    at_address(twin, "10.0.1.1")
    twin.config = replace(
        member.config, listen_peer_urls=twin.config.listen_peer_urls, listen_client_urls=twin.config.listen_client_urls
    )
    return twin


@pytest.mark.parametrize("seen_by", ["everyone", "the twin", "the peers", "the leader", "the leader, one way"])
async def test_a_former_self_that_still_runs_is_not_replaced(autojump_clock, seen_by):
    async with healing_cluster() as cluster:
        leader = cluster.leader()
        member, third = cluster.others(leader)
        twin, before, network = twin_of(cluster, member), listed(leader), cluster.network
        if seen_by == "the twin":
            cluster.isolate(member)
        elif seen_by != "everyone":
            network.block_dials("twin", member.name)
        if seen_by.startswith("the leader"):
            network.partition(member.name, third.name)
        if seen_by == "the leader, one way":
            network.block_dials(leader.name, member.name)
            network.drop_connections(leader.name, member.name)
        await trio.sleep(20)

        message = await error_of(twin)
        assert f"member {member.id:x} is still running" in message
        assert listed(leader) == before

        assert "stop it first" in message
        network.heal()
        await lose_disk(member)
        await member.start()
        await wait_healed(cluster)


@pytest.mark.parametrize("token", ["etcd-cluster", "another"])
@pytest.mark.parametrize("own_peers", ["run", "start later"])
async def test_an_empty_member_with_a_stale_name_leaves_a_twin_cluster_alone(autojump_clock, token, own_peers):
    async def restart_always():
        while True:
            await try_start(member)
            await member.wait_ended()
            await trio.sleep(1)

    async with (
        healing_cluster() as cluster,
        healing_cluster(seed=1, initial_cluster_token=token) as twin,
        trio.open_nursery() as nursery,
    ):
        misnamed, other, member = cluster.members
        stranger, _, restarting = twin.members
        before = listed(stranger)
        await restarting.stop()
        for one in (misnamed, other) if own_peers == "start later" else ():
            await one.stop()
        await lose_disk(member)
        await trio.sleep(10)
        with stale_name(cluster, peer_url(misnamed), stranger):
            nursery.start_soon(restart_always)
            await trio.sleep(30)
        assert listed(stranger) == before

        await restarting.start()
        await assert_is_voter(twin, restarting)
        for one in (misnamed, other) if own_peers == "start later" else ():
            await one.start()
        await wait_healed(cluster)
        await assert_is_voter(cluster, member)
        nursery.cancel_scope.cancel()


async def test_a_refused_join_does_not_remove_the_former_self(autojump_clock):
    async with healing_cluster() as cluster:
        leader = cluster.leader()
        before = listed(leader)
        with pytest.RaisesGroup(pytest.RaisesExc(StartRefused, match="is still running")):
            await join(cluster, twin_of(cluster, follower(cluster)), leader)
        assert listed(leader) == before


async def test_a_join_that_fails_to_start_leaves_a_learner_that_it_did_not_add(autojump_clock):
    async with healing_cluster() as cluster:
        added = await cluster.call_member_add(is_learner=True)
        cluster.network.listen("the first process", added.member.peerURLs[0])
        with pytest.RaisesGroup(OSError, flatten_subgroups=True):
            await join(cluster, cluster.new_member(added), cluster.leader())
        assert cluster.leader().parts.machine.members.knows(added.member.ID)


@pytest.mark.parametrize("when", ["before the start", "while it asks its peers"])
async def test_a_process_that_cannot_listen_removes_nobody(autojump_clock, monkeypatch, when):
    async with healing_cluster() as cluster:
        leader, member = cluster.leader(), follower(cluster)
        before = listed(leader)
        await lose_disk(member)
        dial = cluster.network.dial

        def occupy():
            cluster.network.listen("another program", peer_url(member))
            monkeypatch.setattr(cluster.network, "dial", dial)

        async def occupy_and_dial(name, url):
            if name == member.name and cluster.network.dial is occupy_and_dial:
                occupy()
            return await dial(name, url)

        monkeypatch.setattr(cluster.network, "dial", occupy_and_dial)
        if when == "before the start":
            occupy()
        with pytest.RaisesGroup(pytest.RaisesExc(OSError, match="already in use"), allow_unwrapped=True):
            await member.start()
        assert listed(leader) == before


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        ("the WAL volume is not mounted", "use the original --wal-dir"),
        ("another program's directory", "is the data directory of PostgreSQL"),
        ("a read-only directory", "cannot be used to store data"),
        ("a WAL directory that cannot be created", "cannot be used to store data"),
        ("a read-only WAL directory", "Read-only file system"),
    ],
)
async def test_a_process_that_cannot_use_its_directory_removes_nobody(autojump_clock, mistake, message):
    def refuse_writes(operation):
        if "WAL" not in mistake or "/volume" in operation:
            raise OSError(errno.EROFS, "Read-only file system")

    async with healing_cluster() as cluster:
        leader, member = cluster.leader(), follower(cluster)
        before, config = listed(leader), member.config
        await member.stop()
        disk = copy_disk(member)
        if mistake == "the WAL volume is not mounted":
            member.config = replace(config, wal_dir=Path("/unmounted"))
        elif mistake == "another program's directory":
            member.wipe()
            member.filesystem.make_directory(config.data_dir)
            member.filesystem.create(config.data_dir / "PG_VERSION").close()
        else:
            member.wipe()
            if "WAL" in mistake:
                member.config = replace(config, wal_dir=Path("/volume"))
            if mistake == "a read-only WAL directory":
                member.filesystem.make_directory(Path("/volume"))
            member.before_operation = refuse_writes

        assert message in await error_of(member)

        assert listed(leader) == before
        member.config, member.before_operation = config, None
        set_disk(member, disk)
        await member.start()
        await assert_is_voter(cluster, member)


@pytest.mark.parametrize(("size", "down"), [(2, 0), (3, 1), (5, 2)])
async def test_nothing_changes_without_a_quorum(autojump_clock, size, down):
    async with healing_cluster(size) as cluster, trio.open_nursery() as nursery:
        leader = cluster.leader()
        member, *others = cluster.others(leader)
        before, last_index = listed(leader), leader.parts.driver.status().last_index
        for one in others[:down]:
            await one.kill()
        await lose_disk(member)
        nursery.start_soon(member.start)
        await trio.sleep(60)
        assert (listed(leader), leader.parts.driver.status().last_index) == (before, last_index)
        assert not member.is_running
        if down:
            await others[0].start()
            await cluster.wait_for(lambda: member.is_running, "the replacement")
            await cluster.start_all()
            await wait_healed(cluster)
        else:
            with trio.fail_after(1):
                await member.stop()


async def test_a_member_that_waits_for_a_quorum_is_alive_but_not_ready(autojump_clock):
    async def probe(path):
        return (await get(cluster.network.host("kubelet"), str(url), path)).status

    async with healing_cluster() as cluster, trio.open_nursery() as nursery:
        member, down = cluster.others(cluster.leader())
        await down.kill()
        await lose_disk(member)
        url = Url("http", member.config.listen_peer_urls[0].host, 2381)
        member.config = replace(member.config, listen_metrics_urls=(url,))
        nursery.start_soon(member.start)
        await trio.sleep(60)
        assert [await probe(path) for path in ("/livez", "/readyz", "/health")] == [200, 503, 503]
        await down.start()
        await wait_healed(cluster)
        assert [await probe(path) for path in ("/livez", "/readyz", "/health")] == [200, 200, 200]


async def test_two_empty_members_of_three_wait(autojump_clock):
    async with healing_cluster() as cluster, trio.open_nursery() as nursery:
        leader = cluster.leader()
        before = listed(leader)
        for member in cluster.others(leader):
            await lose_disk(member)
        for member in cluster.others(leader):
            nursery.start_soon(member.start)
        await trio.sleep(60)
        assert (cluster.running, listed(leader)) == ([leader], before)
        for member in cluster.others(leader):
            await member.stop()


async def test_the_former_self_is_kept_until_there_is_room_for_a_learner(autojump_clock):
    async with healing_cluster() as cluster, trio.open_nursery() as nursery:
        leader, member = cluster.leader(), follower(cluster)
        learner = await cluster.add_member(is_learner=True)
        await lose_disk(member)
        nursery.start_soon(member.start)
        await trio.sleep(30)
        assert leader.parts.machine.members.knows(member.id)
        await cluster.remove_member(learner, through=leader.client)
        await wait_healed(cluster)


@pytest.mark.parametrize("remedy", ["Restart one with that flag", "trioetcd member replace"])
async def test_the_peers_need_the_flag_too(autojump_clock, remedy):
    async with MemoryCluster(3) as cluster:
        await write_witness(cluster)
        leader = cluster.leader()
        member, third = cluster.others(leader)
        await lose_disk(member)
        member.config = replace(member.config, auto_replace=True)
        message = await error_of(member)
        assert remedy in message
        if remedy == "trioetcd member replace":
            await replace_as_advised(cluster, member, leader, message)
        else:
            await third.stop()
            third.config = replace(third.config, auto_replace=True)
            await third.start()
            await member.start()
        await assert_is_voter(cluster, member)


async def test_a_member_without_the_flag_is_not_replaced(autojump_clock):
    async with healing_cluster() as cluster:
        await lose_disk(member := follower(cluster))
        member.config = replace(member.config, auto_replace=False)
        assert "trioetcd member replace" in await error_of(member)
        assert cluster.leader().parts.machine.members.knows(member.id)


async def test_a_request_affects_only_a_stopped_member_at_its_own_peer_url(autojump_clock):
    async with healing_cluster(5) as cluster:
        leader = cluster.leader()
        down, running, *_ = cluster.others(leader)
        await down.kill()
        await trio.sleep(10)
        before, stranger = listed(leader), "http://10.0.1.1:2380"
        for claimed, request, code in [
            (stranger, m.MemberRemoveRequest(ID=down.id), Code.PERMISSION_DENIED),
            (peer_url(running), m.MemberRemoveRequest(ID=down.id), Code.PERMISSION_DENIED),
            (peer_url(running), m.MemberRemoveRequest(ID=running.id), Code.FAILED_PRECONDITION),
            (peer_url(leader), m.MemberRemoveRequest(ID=leader.id), Code.FAILED_PRECONDITION),
            (stranger, m.MemberAddRequest(peerURLs=[stranger]), Code.NOT_FOUND),
            (peer_url(down), m.MemberAddRequest(peerURLs=[stranger]), Code.FAILED_PRECONDITION),
        ]:
            with pytest.raises(ApiError) as refused:
                await peer_client(cluster, claimed).call(peer_url(leader), request)
            assert refused.value.code is code
        removal = m.MemberRemoveRequest(ID=down.id)
        with pytest.raises(PeerRefused, match="cluster ID mismatch"):
            await peer_client(cluster, peer_url(down), cluster_id=1).call(peer_url(leader), removal)
        client = peer_client(cluster, peer_url(down))
        for step, headers, status in [
            ("remove", client._headers, 400),
            ("promote", client._headers, 404),
            ("list", [(b"X-Etcd-Cluster-ID", b"not a number")], 400),
        ]:
            dialer, path = cluster.network.host("client"), f"/members/replace/{step}"
            response = await send(dialer, "POST", peer_url(leader), path, headers, b"\x08", connect_seconds=1)
            assert response.status == status
        assert listed(leader) == before

        await client.call(peer_url(leader), removal)
        added = await client.call(peer_url(leader), m.MemberAddRequest(peerURLs=[stranger], isLearner=False))
        assert (added.member.peerURLs, added.member.isLearner) == ([peer_url(down)], True)
