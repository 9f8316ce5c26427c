"""Requests survive a leader change or a lost connection, and every write is applied exactly once."""

from contextlib import asynccontextmanager

import pytest
import trio
from msgspec.structs import replace

from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.raft.types import MessageType
from trioetcd.testing.cluster import MemoryCluster


@asynccontextmanager
async def settled_cluster(seed=0, **settings):
    """Yield a cluster, its leader and a follower."""
    async with MemoryCluster(3, seed=seed, disk_seconds=0.002, **settings) as cluster:
        await trio.sleep(6)
        leader = await cluster.wait_leader()
        yield cluster, leader, cluster.others(leader)[0]


async def version_of(member, key):
    """Return how many times `key` was written."""
    return sum(found.version for found in (await member.client.get(key)).kvs)


def intercept_forwards(monkeypatch, leader, count):
    """Withhold the next `count` forwarded proposals from the leader, and return the list that collects them."""
    step, withheld = leader.parts.driver.step, []

    def filtered(messages):
        for message in messages:
            if message.type is MessageType.PROP and len(withheld) < count:
                withheld.append(message)
            else:
                step([message])

    monkeypatch.setattr(leader.parts.driver, "step", filtered)
    return withheld


async def kill(cluster, leader):
    await leader.kill()


async def freeze(cluster, leader):
    cluster.network.pause(leader.name)


async def isolate(cluster, leader):
    cluster.isolate(leader)


async def stop(cluster, leader):
    await leader.stop()


async def transfer(cluster, leader):
    await leader.client.call(m.MoveLeaderRequest(targetID=cluster.others(leader)[0].id))


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(
    ("fault", "seconds_max"), [(kill, 1.0), (freeze, 3.0), (isolate, 3.0), (stop, 0.25), (transfer, 0.25)]
)
async def test_requests_to_followers_succeed_while_the_leader_is_replaced(autojump_clock, fault, seconds_max, seed):
    acknowledged = {}

    async def write_and_read(member, key, pause_seconds):
        while trio.current_time() < until:
            with trio.fail_after(seconds_max):
                await member.client.put(key, "value")
            acknowledged[key] = acknowledged.get(key, 0) + 1
            with trio.fail_after(seconds_max):
                assert await version_of(member, key) == acknowledged[key]
            await trio.sleep(pause_seconds)

    async with settled_cluster(seed) as (cluster, leader, follower):
        term, until = leader.parts.leadership.term, trio.current_time() + 0.15
        async with trio.open_nursery() as nursery:
            for number in range(6):
                nursery.start_soon(write_and_read, cluster.others(leader)[number % 2], f"key-{number}", number / 1000)
            await trio.sleep(0.05 + seed / 1000)
            await fault(cluster, leader)
        assert follower.parts.leadership.term > term
        cluster.heal()
        cluster.network.resume(leader.name)
        await cluster.wait_converged()
        assert {key: await version_of(follower, key) for key in acknowledged} == acknowledged


async def test_a_deposed_leader_forwards_the_writes_that_it_could_not_commit(autojump_clock):
    async with settled_cluster() as (cluster, leader, follower):
        async with trio.open_nursery() as nursery:
            cluster.isolate(leader)
            nursery.start_soon(leader.client.put, "key", "value")
            await trio.sleep(3)
            assert cluster.leader() is not leader
            cluster.network.drop_connections(leader.name, follower.name)
            cluster.heal()
        assert await version_of(follower, "key") == 1


async def test_a_lost_write_is_repeated_as_soon_as_a_new_term_begins(autojump_clock, monkeypatch):
    """A probe would also prove that the write is lost, but about a second later."""
    async with settled_cluster() as (cluster, leader, successor):
        follower = cluster.others(leader)[1]
        withheld = intercept_forwards(monkeypatch, leader, 1)
        with trio.fail_after(0.25):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(follower.client.put, "key", "value")
                await trio.sleep(0.01)
                await transfer(cluster, leader)
        assert (len(withheld), cluster.leader(), await version_of(follower, "key")) == (1, successor, 1)


@pytest.mark.parametrize("has_later_write", [False, True])
async def test_a_delayed_forwarded_proposal_is_resent_and_applied_only_once(
    autojump_clock, monkeypatch, has_later_write
):
    async with settled_cluster() as (_, leader, follower):
        term = leader.parts.leadership.term
        withheld = intercept_forwards(monkeypatch, leader, 1)
        with trio.fail_after(0.1 if has_later_write else 1.2):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(follower.client.put, "key", "value")
                await trio.sleep(0.01)
                if has_later_write:
                    await follower.client.put("other", "value")
        leader.parts.driver.step(withheld)
        await follower.client.put("other", "value")
        assert (await version_of(follower, "key"), leader.parts.leadership.term) == (1, term)


async def test_a_duplicate_forwarded_proposal_is_applied_once(autojump_clock, monkeypatch):
    async with settled_cluster() as (_, leader, follower), trio.open_nursery() as nursery:
        withheld = intercept_forwards(monkeypatch, leader, 1)
        nursery.start_soon(follower.client.put, "key", "value")
        await trio.sleep(0.01)
        leader.parts.driver.step([withheld[0], replace(withheld[0])])
        await trio.sleep(0.1)
        assert await version_of(follower, "key") == 1


async def test_a_reelected_leader_drops_a_proposal_forwarded_in_an_earlier_term(autojump_clock, monkeypatch):
    async with settled_cluster() as (cluster, leader, follower):
        withheld = intercept_forwards(monkeypatch, leader, 1)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(follower.client.put, "key", "value")
            await trio.sleep(0.01)
            await transfer(cluster, leader)
        await follower.client.call(m.MoveLeaderRequest(targetID=leader.id))
        leader.parts.driver.step(withheld)
        await trio.sleep(0.1)
        assert await version_of(follower, "key") == 1


async def test_a_follower_that_restarts_with_its_clock_set_back_can_still_forward_writes(autojump_clock):
    async with settled_cluster() as (_, _, follower):
        await follower.client.put("key", "value")
        await follower.stop()
        follower.wall_offset_seconds = -3600
        await follower.start()
        with trio.fail_after(1.2):
            await follower.client.put("key", "value")
        assert await version_of(follower, "key") == 2


async def test_a_pending_write_is_not_reproposed_if_a_received_snapshot_may_already_contain_it(autojump_clock):
    async def write():
        with pytest.raises(EtcdError, match="request timed out"):
            await follower.client.put("key", "value")

    async with settled_cluster(snapshot_count=5, snapshot_catchup_entries=2) as (cluster, leader, follower):
        other = cluster.others(leader)[1]
        started = trio.current_time()
        async with trio.open_nursery() as nursery:
            cluster.network.partition(leader.name, follower.name, one_way=True)
            nursery.start_soon(write)
            for _ in range(30):
                await leader.client.put("other", "value")
            await leader.kill()
            assert await cluster.wait_leader() is other
        assert trio.current_time() - started < 3
        assert await version_of(follower, "key") == 1


async def test_a_pending_login_is_reproposed_even_if_a_received_snapshot_may_already_contain_it(
    autojump_clock, monkeypatch
):
    async def log_in():
        tokens.append((await follower.client.call(m.AuthenticateRequest(name="root", password="secret"))).token)

    async with settled_cluster(snapshot_count=5, snapshot_catchup_entries=2) as (cluster, leader, follower):
        await leader.client.call(m.AuthUserAddRequest(name="root", password="secret"))
        await leader.client.call(m.AuthUserGrantRoleRequest(user="root", role="root"))
        await leader.client.call(m.AuthEnableRequest())
        tokens, withheld = [], intercept_forwards(monkeypatch, leader, 1)
        with trio.fail_after(3):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(log_in)
                await cluster.wait_for(lambda: withheld, "the login to be forwarded")
                cluster.network.partition(leader.name, follower.name, one_way=True)
                for _ in range(30):
                    await leader.client.call(m.AuthenticateRequest(name="root", password="secret"))
                await leader.kill()
        assert follower.parts.tokens.find(tokens[0], 0).username == "root"


async def test_a_membership_change_resumes_as_soon_as_there_is_a_new_leader(autojump_clock, monkeypatch):
    async with settled_cluster() as (cluster, leader, follower):
        intercept_forwards(monkeypatch, leader, 1)
        request = m.MemberUpdateRequest(ID=follower.id, peerURLs=[*map(str, follower.config.listen_peer_urls)])
        with trio.fail_after(0.25):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(follower.client.call, request)
                await trio.sleep(0.01)
                await transfer(cluster, leader)
        assert follower.is_leader
