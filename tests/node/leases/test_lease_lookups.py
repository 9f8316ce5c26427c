"""Many concurrent TimeToLive calls at a follower that is far from its leader."""

import pytest
import trio

from tests.node.auth.auth_calls import ask
from tests.node.distance import distant_cluster
from tests.tools.proxy.rig import raw_client
from tests.tools.standby.rig import simulated_runtime
from trioetcd.api import messages as m
from trioetcd.client.blocks import background
from trioetcd.node.leader_calls import NotPrimary
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.tools.backup.job import Backup
from trioetcd.tools.backup.recording import Schedule
from trioetcd.tools.backup.stores.directory import Directory

RTT_SECONDS = 0.1


async def for_all(call, items):
    async with trio.open_nursery() as nursery:
        for item in items:
            nursery.start_soon(call, item)


async def register(call, lease):
    await call(m.LeaseGrantRequest(ID=lease, TTL=1000 + lease))
    await call(m.PutRequest(key=b"%d" % lease, lease=lease))


async def round_trips_of_lookups(cluster, member, count, granted):
    """Look up `count` leases concurrently, and check that exactly those in `granted` exist."""

    async def look_up(lease):
        request = m.LeaseTimeToLiveRequest(ID=lease, keys=lease % 3 == 0)
        response = await client.call(request)
        assert (response.ID, response.header.member_id) == (lease, member.id)
        if lease in granted:
            assert 0 < response.TTL <= response.grantedTTL == 1000 + lease
            assert response.keys == [b"%d" % lease] * request.keys
        else:
            assert (response.TTL, response.grantedTTL, response.keys) == (-1, 0, [])

    async with raw_client(await cluster.network.host("client").dial(member.client_url)) as client:
        started = trio.current_time()
        await for_all(look_up, range(1, count + 1))
        return round((trio.current_time() - started) / RTT_SECONDS, 1)


async def test_400_concurrent_lookups_take_few_round_trips_and_connections(autojump_clock):
    async with distant_cluster(3, RTT_SECONDS) as cluster:
        leader, granted = await cluster.wait_leader(), range(1, 400, 2)
        await for_all(lambda lease: register(leader.client.call, lease), granted)
        dials = cluster.network.dials
        assert await round_trips_of_lookups(cluster, cluster.others(leader)[0], 400, granted) <= 8
        assert cluster.network.dials - dials < 20


async def test_a_backup_from_a_follower_keeps_up_with_160_new_leases_per_second(autojump_clock, tmp_path):
    async with distant_cluster(3, 0.07) as cluster, background() as tasks:
        leader = await cluster.wait_leader()
        backup = Backup(
            source=cluster.others(leader)[0].client,
            store=Directory(tmp_path),
            schedule=Schedule(snapshot_seconds=1000, retention_seconds=1e6, segment_bytes=1 << 20),
            runtime=simulated_runtime(),
        )
        tasks.start_soon(backup.run)
        await trio.sleep(2)
        for first in range(1, 800, 16):
            for lease in range(first, first + 16):
                tasks.start_soon(register, lambda request: ask(leader, request), lease)
            await trio.sleep(0.1)
        assert leader.parts.machine.store.revision - backup.status().revision < 160


async def test_a_batch_omits_only_the_leases_whose_keys_would_delay_it(autojump_clock):
    keys = {1: [b"%d" % one for one in range(101)], 2: [b"a" * 200_000], 3: [b"b" * 200_000], 4: [b"c"]}
    async with MemoryCluster(1) as cluster:
        leader = await cluster.wait_leader()
        for lease, attached in keys.items():
            await ask(leader, m.LeaseGrantRequest(ID=lease, TTL=60))
            puts = [m.RequestOp(request_put=m.PutRequest(key=key, lease=lease)) for key in attached]
            await ask(leader, m.TxnRequest(success=puts))
        requests = [m.LeaseTimeToLiveRequest(ID=lease, keys=listed) for listed in (True, False) for lease in keys]
        responses = await leader.parts.lease_primary.time_to_live_many(requests)
        assert [one and one.keys for one in responses] == [None, keys[2], None, keys[4], [], [], [], []]


async def test_an_isolated_leader_refuses_a_batch(autojump_clock):
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        cluster.isolate(leader)
        with pytest.raises(NotPrimary):
            await leader.parts.lease_primary.time_to_live_many([m.LeaseTimeToLiveRequest(ID=1)])
