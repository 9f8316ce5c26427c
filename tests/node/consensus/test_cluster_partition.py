"""Network partitions cause no stale reads or lost writes, and errors report the cause."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

import pytest
import trio
from trio.testing import MockClock

from tests.node.auth.auth_calls import ask
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.node.calls import ANYONE, CallContext
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

REQUEST_SECONDS = 7.0
Cut = Callable[[MemoryCluster, int, list[int]], None]


def cut_both_ways(cluster: MemoryCluster, one: int, others: list[int]) -> None:
    cluster.partition([one], others)


def cut_from(cluster: MemoryCluster, one: int, others: list[int]) -> None:
    """The member's outgoing messages are dropped."""
    cluster.partition([one], others, one_way=True)


def cut_to(cluster: MemoryCluster, one: int, others: list[int]) -> None:
    """The member's incoming messages are dropped."""
    cluster.partition(others, [one], one_way=True)


async def put(member: MemoryMember, key: bytes, value: bytes) -> m.PutResponse:
    return await member.services.kv.put(m.PutRequest(key=key, value=value), ANYONE)


async def read(member: MemoryMember, key: bytes) -> bytes | None:
    response = await member.services.kv.range(m.RangeRequest(key=key), ANYONE)
    return response.kvs[0].value if response.kvs else None


async def message_of(call: Callable[[], Awaitable[object]]) -> str:
    """Return the error message of a failed call."""
    with pytest.raises(ApiError) as caught:
        await call()
    return caught.value.message


def others_than(cluster: MemoryCluster, member: MemoryMember) -> list[int]:
    return [number for number, one in enumerate(cluster.members) if one is not member]


@pytest.mark.parametrize("cut", [cut_both_ways, cut_from, cut_to])
@pytest.mark.parametrize("seed", range(2))
async def test_an_isolated_leader_never_serves_a_stale_read(autojump_clock: MockClock, cut: Cut, seed: int) -> None:
    async with MemoryCluster(3, seed=seed) as cluster:
        old = await cluster.wait_leader()
        await put(old, b"key", b"old")
        acknowledged = b"old"
        others = others_than(cluster, old)

        async def read_all_the_time() -> None:
            """A successful read must reflect every write that was acknowledged before it began."""
            while True:
                known = acknowledged
                found: bytes | None = known
                with suppress(ApiError):
                    found = await read(old, b"key")
                assert found is not None
                assert found >= known
                await trio.sleep(0.03)

        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(read_all_the_time)
            cut(cluster, cluster.members.index(old), others)
            await cluster.wait_for(lambda: any(cluster.members[one].is_leader for one in others), "a new leader")
            new = next(cluster.members[one] for one in others if cluster.members[one].is_leader)
            for number in range(20):
                await put(new, b"key", b"oldest, then %02d" % number)
                acknowledged = b"oldest, then %02d" % number
                await trio.sleep(0.5)
            cluster.heal()
            await trio.sleep(2)
            nursery.cancel_scope.cancel()
        assert await read(old, b"key") == acknowledged
        await cluster.wait_converged()


async def test_a_new_leader_serves_the_writes_that_the_previous_leader_acknowledged(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, disk_seconds=0.05) as cluster:
        for number in range(4):
            leader = await cluster.wait_leader()
            await put(leader, b"key", b"%d" % number)
            await leader.kill()
            new = await cluster.wait_leader()
            assert await read(new, b"key") == b"%d" % number
            await leader.start()
            assert await read(leader, b"key") == b"%d" % number


async def test_a_minority_serves_only_serializable_reads_and_status(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        await cluster.client.put("key", "value")
        await cluster.wait_converged()
        lonely, *rest = cluster.members
        for member in rest:
            await member.kill()
        await cluster.wait_for(
            lambda: not lonely.parts.leadership.has_leader, "the member to notice that it has no leader"
        )
        assert (await lonely.client.get("key", serializable=True)).kvs[0].value == b"value"
        assert (await lonely.client.status()).errors == [ErrorKind.NO_LEADER.message]
        needs_leader = CallContext(require_leader=True)
        request = m.RangeRequest(key=b"key", serializable=True)
        assert await message_of(lambda: ask(lonely, request, context=needs_leader)) == ErrorKind.NO_LEADER.message
        assert await message_of(lambda: read(lonely, b"key")) == ErrorKind.TIMEOUT.message


async def test_a_write_without_a_leader_fails_at_its_deadline(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        lonely, *rest = cluster.members
        for member in rest:
            await member.kill()
        await cluster.wait_for(
            lambda: not lonely.parts.leadership.has_leader, "the member to notice that it has no leader"
        )
        began = trio.current_time()
        message = await message_of(lambda: put(lonely, b"key", b"value"))
        assert message == ErrorKind.PROPOSAL_DEADLINE.message == "context deadline exceeded"
        assert trio.current_time() - began == pytest.approx(REQUEST_SECONDS, abs=0.2)


@pytest.mark.parametrize("is_stalled", [False, True])
async def test_a_write_to_a_deposed_leader_is_retried_or_times_out_with_a_leader_failure_error(
    autojump_clock, is_stalled
):
    async def heal_when_another_leads():
        await cluster.wait_for(lambda: any(cluster.members[one].is_leader for one in others), "a new leader")
        for one in others:
            cluster.network.drop_connections(old.name, cluster.members[one].name)
        if is_stalled:
            old.stall_disk()
        cluster.heal()

    async with MemoryCluster(3) as cluster, trio.open_nursery() as nursery:
        old = await cluster.wait_leader()
        others = others_than(cluster, old)
        cluster.isolate(old)
        nursery.start_soon(heal_when_another_leads)
        if is_stalled:
            assert await message_of(lambda: put(old, b"key", b"value")) == ErrorKind.TIMEOUT_DUE_TO_LEADER_FAIL.message
            old.release_disk()
        else:
            await put(old, b"key", b"value")
        assert await read(old, b"key") == (None if is_stalled else b"value")


@pytest.mark.parametrize("is_stalled", [False, True])
async def test_a_write_lost_in_transit_is_retried_or_times_out_with_a_connection_lost_error(autojump_clock, is_stalled):
    async def lose_it():
        cluster.partition([number], [cluster.members.index(leader)], one_way=True)
        await trio.sleep(0.3)
        cluster.network.drop_connections(follower.name, leader.name)
        if is_stalled:
            follower.stall_disk()
        cluster.heal()

    async with MemoryCluster(3) as cluster, trio.open_nursery() as nursery:
        leader = await cluster.wait_leader()
        number = others_than(cluster, leader)[0]
        follower = cluster.members[number]
        nursery.start_soon(lose_it)
        await trio.sleep(0.1)
        if is_stalled:
            message = await message_of(lambda: put(follower, b"key", b"value"))
            assert message == ErrorKind.TIMEOUT_DUE_TO_CONNECTION_LOST.message
        else:
            await put(follower, b"key", b"value")
            assert await read(leader, b"key") == b"value"
        assert cluster.leader() is leader


async def test_a_member_rejoining_after_a_partition_does_not_disrupt_the_cluster(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        term = leader.parts.leadership.term
        cluster.isolate(cluster.members[others_than(cluster, leader)[0]])
        await trio.sleep(30)
        cluster.heal()
        await trio.sleep(10)
        assert cluster.leader() is leader
        assert leader.parts.leadership.term == term
        await cluster.wait_converged()


async def test_a_transaction_with_only_comparisons_is_a_linearizable_read(autojump_clock: MockClock) -> None:
    is_old = m.Compare(target=m.CompareTarget.VALUE, key=b"key", value=b"old")
    local_read = m.RequestOp(request_range=m.RangeRequest(key=b"key", serializable=True))
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        await put(leader, b"key", b"old")
        await cluster.wait_converged()
        isolated = cluster.others(leader)[0]
        applied = leader.parts.machine.applied.index
        assert (await isolated.client.call(m.TxnRequest(compare=[is_old]))).succeeded
        assert leader.parts.machine.applied.index == applied
        cut_both_ways(cluster, cluster.members.index(isolated), others_than(cluster, isolated))
        await put(leader, b"key", b"new")
        with pytest.raises(ApiError, match="timed out"):
            await ask(isolated, m.TxnRequest(compare=[is_old]))
        for local in (m.TxnRequest(), m.TxnRequest(compare=[is_old], success=[local_read])):
            assert (await ask(isolated, local)).succeeded
        assert not (await leader.client.call(m.TxnRequest(compare=[is_old]))).succeeded
