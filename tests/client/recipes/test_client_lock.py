"""Client locks and elections: mutual exclusion, ordering, and interoperation with etcd's server-side services."""

from functools import partial

import pytest
import trio
from trio.testing import MockClock

from tests.client.fake_cluster import Call, cluster_of
from trioetcd import client as etcd
from trioetcd.api import messages as m
from trioetcd.testing.cluster import MemoryCluster

pytestmark = pytest.mark.usefixtures("transport")


async def line(cluster: MemoryCluster, name: str = "l") -> int:
    """Count the keys under a name."""
    return (await cluster.client.get(f"{name}/", prefix=True, count_only=True)).count


def has_told(told: list[bytes], count: int) -> bool:
    return len(told) >= count


async def note_leaders(client: etcd.Client, told: list[bytes]) -> None:
    async with client.election("e").observe() as leaders:
        async for leader in leaders:
            told.append(leader.value)  # noqa: PERF401 # the list is read while this endless loop runs


async def test_a_lock_is_exclusive_and_fifo(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster, trio.open_nursery() as nursery:
        turns: list[int] = []
        revisions: list[int] = []
        inside: list[int] = []

        async def work(number: int) -> None:
            async with cluster.members[number % 3].client.lock("l", ttl=5) as lock:
                inside.append(number)
                assert inside == [number]
                turns.append(number)
                revisions.append(lock.revision)
                await trio.sleep(6)  # longer than the lease, which is kept alive
                done = await cluster.client.txn(compare=[lock.guard], success=[etcd.put_op("done", str(number))])
                assert done.succeeded
                inside.remove(number)

        for number in range(6):
            nursery.start_soon(work, number)
            await trio.sleep(0.5)
        await cluster.wait_for(lambda: len(turns) == 6, "all six workers to get the lock", timeout_seconds=60)
        assert turns == list(range(6))
        assert revisions == sorted(revisions)


async def test_a_lock_waiter_stays_queued_through_raft_leader_failures(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster, trio.open_nursery() as nursery:
        held = trio.Event()
        async with cluster.client.lock("l", ttl=10):

            async def wait() -> None:
                async with cluster.client.lock("l", ttl=10):
                    held.set()

            nursery.start_soon(wait)
            await trio.sleep(1)
            for _ in range(3):
                leader = await cluster.wait_leader()
                await leader.kill()
                await trio.sleep(5)
                await leader.start()
            assert not held.is_set()
            assert await line(cluster) == 2
        with trio.fail_after(5):
            await held.wait()


async def test_a_cancelled_lock_waiter_is_removed_from_the_wait_queue(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster, cluster.client.lock("l"):
        with trio.move_on_after(3) as scope:
            async with cluster.client.lock("l"):
                raise AssertionError("the lock was acquired while another caller held it")
        assert scope.cancelled_caught
        assert await line(cluster) == 1


async def test_losing_a_lock_cancels_the_critical_section(autojump_clock: MockClock) -> None:
    async def block(client: etcd.Client) -> None:
        async with client.lock("l", ttl=6) as lock:
            await client.lease_revoke(lock.lease.id)
            late = await client.txn(compare=[lock.guard], success=[etcd.put_op("late", "1")])
            assert not late.succeeded
            await trio.sleep_forever()

    async with MemoryCluster(1) as cluster:
        with pytest.raises(etcd.LeaseLost):
            await block(cluster.client)
        assert (await cluster.client.get("late")).count == 0


async def test_deleting_the_key_of_a_lock_waiter_raises_a_lease_lost_error_in_the_waiter(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(1) as cluster, trio.open_nursery() as nursery:
        refused = trio.Event()

        async def wait_in_vain() -> None:
            with pytest.raises(etcd.LeaseLost, match="deleted while waiting in the queue"):
                async with cluster.client.lock("l"):
                    raise AssertionError("the lock was acquired although the waiter's key was deleted")
            refused.set()

        async with cluster.client.lock("l") as lock:
            nursery.start_soon(wait_in_vain)
            await trio.sleep(1)
            await cluster.client.delete(lock.key + b"\0", range_end="l0")
            await cluster.client.delete("l/", range_end=lock.key)
            assert await line(cluster) == 1
            assert not refused.is_set()
        await refused.wait()


async def test_client_side_locks_and_the_lock_rpc_exclude_each_other(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster, trio.open_nursery() as nursery:
        answers: list[m.LockResponse] = []

        async def ask_the_server() -> None:
            answers.append(await cluster.client.call(m.LockRequest(name=b"l", lease=7)))

        await cluster.client.lease_grant(60, lease_id=7)
        async with cluster.client.lock("l"):
            nursery.start_soon(ask_the_server)
            await trio.sleep(2)
            assert answers == []
        await cluster.wait_for(lambda: answers, "the server-side lock to be acquired")
        with trio.move_on_after(2) as scope:
            async with cluster.client.lock("l"):
                raise AssertionError("the lock was acquired while another caller held it")
        assert scope.cancelled_caught
        await cluster.client.call(m.UnlockRequest(key=answers[0].key))
        async with cluster.client.lock("l"):
            assert await line(cluster) == 1


async def test_an_election_observer_sees_every_leader_and_proclaimed_value_in_order(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster, trio.open_nursery() as nursery:
        election = cluster.client.election("e")
        assert await election.leader() is None
        told: list[bytes] = []

        async def stand(value: str) -> None:
            async with election.campaign(value, ttl=5) as leadership:
                leader = await election.leader()
                assert leader is not None
                assert (leader.value, leader.create_revision) == (value.encode(), leadership.revision)
                await leadership.proclaim(value + " speaks")
                await trio.sleep(6)

        nursery.start_soon(note_leaders, cluster.members[0].client, told)
        async with trio.open_nursery() as candidates:
            for value in ("a", "b", "c"):
                candidates.start_soon(stand, value)
                await trio.sleep(0.5)
        await cluster.wait_for(lambda: len(told) == 6, "the observer to receive all six values")
        assert told == [b"a", b"a speaks", b"b", b"b speaks", b"c", b"c speaks"]
        assert await election.leader() is None
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("change", "expected"),
    [(etcd.delete_op("e/1", range_end="e/3"), [b"1", b"3"]), (etcd.put_op("e/1", "no lease"), [b"1", b"2"])],
    ids=["two-deleted-together", "lease-detached"],
)
async def test_an_election_observer_reports_only_real_leaders(
    autojump_clock: MockClock, change: m.RequestOp, expected: list[bytes]
) -> None:
    async with MemoryCluster(1) as cluster, trio.open_nursery() as nursery:
        client, told = cluster.client, []
        for number in (1, 2, 3):
            await client.put(f"e/{number}", str(number), lease=await client.lease_grant(60, lease_id=number))
        nursery.start_soon(note_leaders, client, told)
        await trio.sleep(1)
        await client.txn(success=[change])
        await trio.sleep(1)
        assert told == expected
        assert (await client.election("e").leader()).value == told[-1]
        nursery.cancel_scope.cancel()


async def test_proclaiming_after_the_election_key_is_deleted_raises_a_lease_lost_error(
    autojump_clock: MockClock,
) -> None:
    async def block(client: etcd.Client) -> None:
        async with client.election("e").campaign("a") as leadership:
            await client.delete(leadership.key)
            await leadership.proclaim("b")

    async with MemoryCluster(1) as cluster:
        with pytest.raises(etcd.LeaseLost, match=r"the key b'e/.*' was deleted"):
            await block(cluster.client)
        assert (await cluster.client.leases()).leases == []


async def test_an_election_observer_survives_member_failures_and_compactions(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster, trio.open_nursery() as nursery:
        told: list[bytes] = []

        nursery.start_soon(note_leaders, cluster.client, told)
        client = cluster.client
        for number in range(3):
            async with client.election("e").campaign(str(number)):
                await cluster.wait_for(partial(has_told, told, number + 1), "the observer to report the new leader")
                if number == 1:
                    for member in cluster.members:
                        cluster.network.partition("client", member.name)
                await trio.sleep(1)
                leader = await cluster.wait_leader()
                cluster.heal()
                written = (await client.put("other")).header
                assert written is not None
                await client.compact(written.revision)
                await leader.kill()
                await leader.start()
                await cluster.wait_leader()
        assert told == [b"0", b"1", b"2"]
        nursery.cancel_scope.cancel()


async def test_a_retried_campaign_txn_does_not_overwrite_an_existing_candidate_key(autojump_clock: MockClock) -> None:
    """The first attempt is applied but gets no response. A duplicate of it arrives after the retry."""
    sent: list[m.TxnRequest] = []

    async def handle(call: Call) -> None:
        if call.path == "/v3/kv/txn":
            sent.append(await call.read(m.TxnRequest))
            if len(sent) == 1:
                await call.hang_up()
            own = m.RangeResponse(kvs=[m.KeyValue(key=b"e/7", create_revision=3)])
            await call.answer(m.TxnResponse(responses=[m.ResponseOp(response_range=own)]))
        elif call.path == "/v3/lease/grant":
            await call.answer(m.LeaseGrantResponse(ID=7, TTL=10))
        elif call.path == "/v3/lease/revoke":
            await call.answer(m.LeaseRevokeResponse())
        else:
            asked = await call.read(m.RangeRequest)
            kvs = [] if asked.range_end else [m.KeyValue(key=b"e/7", create_revision=3, lease=7)]
            await call.answer(m.RangeResponse(kvs=kvs))

    async with cluster_of(handle) as (client, _), client.election("e").campaign("first"):
        assert len(sent) == 2
    assert sent[0] == sent[1]
    assert [op.request_put for op in sent[0].failure] == [None]


async def test_locks_and_elections_ignore_unrelated_keys_under_their_prefix(autojump_clock: MockClock) -> None:
    """Applications write keys under their lock's prefix, with or without a lease."""
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        async with client.lease(60) as other:
            await client.put("l/last", "written by the holder before")
            await client.put("l/other", "", lease=other)
            for _ in range(2):
                with trio.fail_after(5):
                    async with client.lock("l"):
                        await client.put("l/last", "again")
            assert await client.election("l").leader() is None
            async with client.election("l").observe() as leaders, client.election("l").campaign("me") as leadership:
                await client.put("l/last", "and again")
                assert (await anext(leaders)).value == b"me"
                found = await client.election("l").leader()
                assert found is not None
                assert (found.key, found.value) == (leadership.key, b"me")


@pytest.mark.parametrize("kind", ["lock", "read_lock"])
async def test_writing_a_lock_key_without_its_lease_ends_the_lock(autojump_clock: MockClock, kind: str) -> None:
    async def block(client: etcd.Client) -> None:
        async with getattr(client, kind)("l") as lock:
            await client.put(lock.key, "kept", lease=lock.lease)
            await trio.sleep(1)
            guards.append(lock.guard)
            await client.put(lock.key, "detached")
            await trio.sleep(1)

    guards: list[m.Compare] = []
    async with MemoryCluster(1) as cluster:
        with pytest.raises(etcd.LeaseLost, match="without `lease=`"):
            await block(cluster.client)
        assert (len(guards), (await cluster.client.txn(compare=guards)).succeeded) == (1, False)
        assert (await line(cluster), (await cluster.client.leases()).leases) == (0, [])


@pytest.mark.parametrize("end", [m.LeaseRevokeRequest(ID=7), m.UnlockRequest(key=b"l/7")], ids=["revoke", "unlock"])
async def test_a_waiter_behind_a_key_without_a_lease_waits_for_its_holder(
    autojump_clock: MockClock, end: object
) -> None:
    async with MemoryCluster(1) as cluster, trio.open_nursery() as nursery:
        client, lock = cluster.client, cluster.client.lock("l")
        await client.lease_grant(60, lease_id=7)
        await client.call(m.LockRequest(name=b"l", lease=7))
        nursery.start_soon(lock.acquire)
        await trio.sleep(1)
        await client.put("l/7", "detached")
        await trio.sleep(2)
        assert lock.state == "waiting"
        await client.call(end)
        await trio.sleep(2)
        assert lock.state == "held"


async def test_a_waiter_is_not_held_up_by_a_later_key_with_its_predecessors_name(autojump_clock: MockClock) -> None:
    """A session of the Go client uses the same key each time that it takes a lock."""
    async with MemoryCluster(1) as cluster, trio.open_nursery() as nursery:
        client, lock = cluster.client, cluster.client.lock("l")
        await client.lease_grant(60, lease_id=7)
        await client.put("l/7", "", lease=7)
        nursery.start_soon(lock.acquire)
        await trio.sleep(1)
        await client.put("l/7", "detached")
        await trio.sleep(0.2)
        await client.delete("l/7")
        await client.put("l/7", "", lease=7)
        await trio.sleep(2)
        assert lock.state == "held"
