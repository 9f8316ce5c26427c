"""Leases as context managers, tested against in-memory members."""

from random import Random

import pytest
import trio
from trio.testing import MockClock

from tests.client.fake_cluster import Call, cluster_of
from trioetcd import client as etcd
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.client.transport.wire import KeepAliveLine
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import open_client

pytestmark = pytest.mark.usefixtures("transport")


async def test_a_lease_context_keeps_the_lease_alive_and_revokes_it_on_exit(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        async with cluster.client.lease(5) as lease:
            await cluster.client.put("k", "v", lease=lease.id)
            await trio.sleep(60)
            assert (await cluster.client.get("k")).count == 1
            assert lease.ttl_seconds == 5
            assert not lease.lost.is_set()
        assert (await cluster.client.get("k")).count == 0
        assert (await cluster.client.leases()).leases == []


async def test_a_lease_survives_leader_changes(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster, cluster.client.lease(5) as lease:
        await cluster.client.put("k", "v", lease=lease.id)
        for _ in range(3):
            leader = await cluster.wait_leader()
            await leader.kill()
            await trio.sleep(7)
            await leader.start()
        assert (await cluster.client.get("k")).count == 1


async def test_losing_a_lease_cancels_the_code_inside_the_lease_context(autojump_clock: MockClock) -> None:
    async def block(client: etcd.Client) -> None:
        async with client.lease(6, lease_id=0x42) as lease:
            kept.append(lease)
            await trio.sleep(3)
            await client.lease_revoke(0x42)
            revoked_at.append(trio.current_time())
            await trio.sleep_forever()

    kept: list[etcd.Lease] = []
    revoked_at: list[float] = []
    async with MemoryCluster(3) as cluster:
        with pytest.raises(etcd.LeaseLost, match="ended, or could not be kept alive for its 6 s"):
            await block(cluster.client)
        assert kept[0].id == 0x42
        assert kept[0].lost.is_set()
        assert trio.current_time() - revoked_at[0] <= 2.1


async def test_a_partitioned_client_raises_a_lease_lost_error_before_the_lease_expires(
    autojump_clock: MockClock,
) -> None:
    async def block(cluster: MemoryCluster) -> None:
        async with cluster.client.lease(9) as lease:
            await cluster.client.put("k", "v", lease=lease.id)
            await trio.sleep(4)  # a keep-alive has been acknowledged
            for member in cluster.members:
                cluster.network.partition("client", member.name)
            cut_at.append(trio.current_time())
            await trio.sleep_forever()

    cut_at: list[float] = []
    async with MemoryCluster(3) as cluster:
        with pytest.raises(etcd.LeaseLost):
            await block(cluster)
        assert trio.current_time() - cut_at[0] <= 9
        assert [kv.key for kv in keys_at(cluster)] == [b"k"], "LeaseLost must be raised before the leased key expires"
        await trio.sleep(12)
        assert keys_at(cluster) == []


def keys_at(cluster: MemoryCluster) -> list[m.KeyValue]:
    store = cluster.members[0].parts.machine.store
    return list(store.range(m.RangeRequest(key=b"\0", range_end=b"\0")).kvs)


async def test_an_exception_inside_a_lease_context_propagates_unchanged(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        with pytest.raises(ValueError, match="of the block"):
            async with cluster.client.lease(5):
                raise ValueError("of the block")
        with pytest.raises(ExceptionGroup) as caught:
            async with cluster.client.lease(5), trio.open_nursery():
                raise ValueError("of a nursery in the block")
        assert [str(error) for error in caught.value.exceptions] == ["of a nursery in the block"]
        assert (await cluster.client.leases()).leases == []


async def test_cancelling_a_lease_context_revokes_the_lease(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        with trio.move_on_after(7) as scope:
            async with cluster.client.lease(5):
                await trio.sleep_forever()
        assert scope.cancelled_caught
        assert (await cluster.client.leases()).leases == []


async def test_cancelling_an_in_flight_lease_grant_revokes_the_lease(autojump_clock: MockClock) -> None:
    granted: list[int] = []
    revoked: list[int] = []

    async def handle(call: Call) -> None:
        if call.path == "/v3/lease/grant":
            granted.append((await call.read(m.LeaseGrantRequest)).ID)
            await call.wait_disconnect()
        else:
            revoked.append((await call.read(m.LeaseRevokeRequest)).ID)
            await call.answer(m.LeaseRevokeResponse())

    async with cluster_of(handle) as (client, _):
        with trio.move_on_after(1):
            async with client.lease(600):
                raise AssertionError("the lease context was entered although LeaseGrant got no response")
        assert granted == revoked
        assert trio.current_time() == pytest.approx(1, abs=0.1)


async def test_a_retried_grant_yields_the_same_lease(autojump_clock: MockClock) -> None:
    granted: list[int] = []

    async def handle(call: Call) -> None:
        if call.path == "/v3/lease/grant":
            granted.append((await call.read(m.LeaseGrantRequest)).ID)
            if len(granted) == 1:
                await call.hang_up()
            await call.refuse(ApiError.of(ErrorKind.LEASE_EXIST))
        elif call.path == "/v3/lease/keepalive":
            renewed = m.LeaseKeepAliveResponse(header=m.ResponseHeader(), ID=granted[0], TTL=600)
            await call.answer(KeepAliveLine(result=renewed) if isinstance(call, Call) else renewed)
        else:
            assert granted[0] == (await call.read(m.LeaseRevokeRequest)).ID
            await call.answer(m.LeaseRevokeResponse())

    async with cluster_of(handle) as (client, _), client.lease(600) as lease:
        assert granted == [lease.id] * 2
        assert lease.ttl_seconds == 600


async def test_time_spent_retrying_a_lease_grant_does_not_count_towards_the_ttl(
    autojump_clock: MockClock, transport: str
) -> None:
    """The grant is retried for longer than the lease's TTL while the member is down."""
    async with (
        MemoryCluster(1) as cluster,
        open_client(
            cluster.network, [cluster.members[0].client_url], Random(1), transport=transport, retry_seconds=30
        ) as client,
        trio.open_nursery() as nursery,
    ):
        await cluster.members[0].kill()

        async def start() -> None:
            await trio.sleep(4)
            await cluster.members[0].start()

        nursery.start_soon(start)
        began_at = trio.current_time()
        async with client.lock("l", ttl=3) as lock:
            assert trio.current_time() - began_at >= 4
            await trio.sleep(10)
            assert (await client.get(lock.key)).count == 1


async def test_a_lease_is_renewed_immediately_after_a_slow_grant_response(autojump_clock: MockClock) -> None:
    renewed_at: list[float] = []

    async def handle(call: Call) -> None:
        if call.path == "/v3/lease/grant":
            request = await call.read(m.LeaseGrantRequest)
            await trio.sleep(8)
            await call.answer(m.LeaseGrantResponse(ID=request.ID, TTL=9))
        elif call.path == "/v3/lease/keepalive":
            renewed_at.append(trio.current_time())
            renewed = m.LeaseKeepAliveResponse(
                header=m.ResponseHeader(), ID=(await call.read(m.LeaseKeepAliveRequest)).ID, TTL=9
            )
            await call.answer(KeepAliveLine(result=renewed) if isinstance(call, Call) else renewed)
        else:
            await call.answer(m.LeaseRevokeResponse())

    async with cluster_of(handle) as (client, _), client.lease(9):
        await trio.sleep(5)
    assert renewed_at == pytest.approx([8, 11], abs=0.1)


async def test_cancelling_the_scope_around_a_client_still_revokes_the_leases_of_that_client(
    autojump_clock: MockClock, transport: str
) -> None:
    async with MemoryCluster(1) as cluster:
        with trio.move_on_after(7):
            async with (
                open_client(cluster.network, [cluster.members[0].client_url], Random(1), transport=transport) as client,
                client.lease(60),
            ):
                await trio.sleep_forever()
        assert trio.current_time() < 12
        assert (await cluster.client.leases()).leases == []


async def test_low_level_lease_calls_and_member_list_work(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        client = cluster.client
        granted = await client.lease_grant(20, lease_id=7)
        assert (granted.ID, granted.TTL) == (7, 20)
        await client.put("k", "v", lease=7)
        await trio.sleep(5)
        left = await client.lease_time_to_live(7, keys=True)
        assert (left.TTL, left.grantedTTL, left.keys) in [(14, 20, [b"k"]), (15, 20, [b"k"])]
        assert (await client.lease_keep_alive(7)).TTL == 20
        assert [one.ID for one in (await client.leases()).leases] == [7]
        await client.lease_revoke(7)
        with pytest.raises(etcd.LeaseNotFound):
            await client.lease_keep_alive(7)
        assert (await client.lease_time_to_live(7)).TTL == -1
        with pytest.raises(etcd.LeaseNotFound):
            await client.lease_revoke(7)
        assert sorted(one.name for one in (await client.member_list()).members) == ["m0", "m1", "m2"]
