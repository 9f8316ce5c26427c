"""Busy and idle consumers send few requests, and saving them never delays or loses an item."""

from collections import Counter
from contextlib import AsyncExitStack, suppress
from queue import Empty

import pytest
import trio

from tests.client.recipes.lossy_queues import queues
from trioetcd.api.errors import Code
from trioetcd.api.proto_codec.encoder import encode
from trioetcd.client import NoSpace, PermissionDenied, put_op
from trioetcd.client.operations import lease
from trioetcd.client.operations.txn import is_read_only
from trioetcd.client.operations.watch import Watch
from trioetcd.client.recipes.queues import delays
from trioetcd.client.transport.channel import Channel


@pytest.fixture
def sent(monkeypatch):
    """Counts requests by kind. Each takes 2 ms, so that consumers can collide."""
    counts = Counter()

    async def call(channel, request, *args, call=Channel.call, **options):
        kind = type(request).__name__
        counts[("read" if is_read_only(request) else "write") if kind == "TxnRequest" else kind] += 1
        await trio.sleep(0.002)
        return await call(channel, request, *args, **options)

    def stream(channel, request, stream=Channel.stream, **options):
        counts["watch"] += 1
        return stream(channel, request, **options)

    monkeypatch.setattr(Channel, "call", call)
    monkeypatch.setattr(Channel, "stream", stream)
    return counts


async def work(queue, received):
    async with queue.work(ttl=600) as value:
        received.append((value, trio.current_time()))


async def leases_of(client):
    return {found.ID for found in (await client.leases()).leases}


@pytest.mark.parametrize("method", ["work", "claim"])
@pytest.mark.parametrize("ttl", [1, 10])
async def test_a_job_takes_three_requests_and_its_lease_ends_soon_after_the_last(autojump_clock, sent, method, ttl):
    async with queues(*"abcde") as (_, client, _):
        sent.clear()
        for _ in range(5):
            async with getattr(client.queue("q"), method)(ttl=ttl):
                pass
        assert sent == {"LeaseGrantRequest": 1, "read": 5, "write": 10}
        await trio.sleep(0.6)
        assert not await leases_of(client)


async def test_a_lease_serves_a_bounded_number_of_blocks_with_one_ttl(autojump_clock, monkeypatch):
    monkeypatch.setattr(lease, "_REUSES_MAX", 2)
    async with queues(*"abcde") as (etcd, client, _):
        used = []
        async with etcd.connect() as worker:
            for ttl in (10, 10, 10, 20, 10):
                async with worker.queue("q").claim(ttl=ttl) as item:
                    used.append(item.guard.lease)
        assert [used.index(lease_id) for lease_id in used] == [0, 0, 2, 3, 2]
        assert not await leases_of(client)  # closing has revoked the unused one


async def test_an_unused_lease_that_has_ended_is_replaced(autojump_clock):
    async with queues(*"ab") as (_, client, _):
        async with client.queue("q").claim() as first:
            pass
        await client.lease_revoke(first.guard.lease)
        async with client.queue("q").claim(timeout=0) as second:
            assert (second.value, second.attempt) == (b"b", 1)


@pytest.mark.parametrize("is_waiting", [False, True])
async def test_a_claim_that_returns_with_a_reused_lease_hides_nothing(autojump_clock, is_waiting):
    """A restored snapshot or the `undo` of 4.0.0 brings it back, and nothing else would end that lease."""

    async def restore():
        await trio.sleep(1 if is_waiting else 0)
        await client.txn(success=[put_op(pair.key, pair.value, lease=pair.lease) for pair in pairs])

    async with queues("job") as (_, client, _), trio.open_nursery() as nursery:
        async with client.queue("q").work():
            pairs = (await client.get("", prefix=True)).kvs
        if is_waiting:
            nursery.start_soon(restore)
        else:
            await restore()
        started_at = trio.current_time()
        async with client.queue("q").work(timeout=5) as value:
            assert (value, trio.current_time() - started_at < 2) == (b"job", True)


async def test_a_worker_that_moves_to_another_queue_renews_no_claim_that_returns(autojump_clock):
    async with queues("job") as (_, client, _), trio.open_nursery() as nursery:
        async with client.queue("q").work():
            pairs = (await client.get("", prefix=True)).kvs
        await client.txn(success=[put_op(pair.key, pair.value, lease=pair.lease) for pair in pairs])

        async def idle():
            async with client.queue("other").work():
                pytest.fail("that queue is empty")

        nursery.start_soon(idle)
        await trio.sleep(1)
        assert await client.queue("q").get(timeout=5) == b"job"
        nursery.cancel_scope.cancel()


async def test_one_idle_consumer_of_a_client_watches_and_another_takes_over(autojump_clock, sent):
    async def give_up():
        with pytest.raises(Empty):
            await client.queue("q").get(timeout=2)

    received = []
    async with queues() as (_, client, _), trio.open_nursery() as nursery:
        nursery.start_soon(give_up)
        await trio.sleep(0.5)
        for _ in range(8):
            nursery.start_soon(work, client.queue("q"), received)
        await trio.sleep(1)
        assert sent["watch"] == 2  # the items and the claims
        await trio.sleep(1)
        put_at = trio.current_time()
        for _ in range(8):
            await client.queue("q").put("job")
    assert [at - put_at < 0.2 for _, at in received] == [True] * 8


async def test_an_idle_client_that_loses_a_race_keeps_its_watches_and_reads_no_more(autojump_clock, sent):
    received = []
    async with queues() as (etcd, client, _), AsyncExitStack() as stack:
        workers = [await stack.enter_async_context(etcd.connect()) for _ in range(4)]
        async with trio.open_nursery() as nursery:
            for worker in workers:
                nursery.start_soon(work, worker.queue("q"), received)
            await trio.sleep(1)
            sent.clear()
            await client.put("q/0000000000000001001", "job")
            await trio.sleep(1)
            assert (sent["read"], sent["write"], sent["watch"]) == (4, 5, 0)
            put_at = trio.current_time()
            for _ in range(3):
                await client.queue("q").put("job")
    assert [at - put_at < 0.6 for _, at in received[1:]] == [True] * 3


async def test_a_consumer_that_has_lost_an_item_gets_it_when_the_winner_fails(autojump_clock, sent):
    async def fail_once(client):
        with suppress(ZeroDivisionError):
            async with client.queue("q").claim(timeout=5) as item:
                attempts.append(item.attempt)
                _ = 1 / (item.attempt - 1)

    attempts = []
    async with queues("job") as (etcd, client, _), etcd.connect() as other, trio.open_nursery() as nursery:
        nursery.start_soon(fail_once, client)
        nursery.start_soon(fail_once, other)
    assert attempts == [1, 2]


async def test_a_failed_watch_is_raised_while_waiting_but_interrupts_no_removal(autojump_clock, monkeypatch):
    async def fail_when_asked(watch, next_event=Watch.__anext__):
        with trio.move_on_at(fails_at):
            return await next_event(watch)
        raise PermissionDenied(Code.PERMISSION_DENIED, "withdrawn")

    async def slowly(send):
        response = await send()
        await trio.sleep(2)
        return response

    monkeypatch.setattr(Watch, "__anext__", fail_when_asked)
    async with queues() as (_, client, faulty):
        fails_at = trio.current_time() + 2
        await client.queue("q").put("job", delay=1)
        assert await faulty(slowly).get() == b"job"
        with pytest.raises(PermissionDenied, match="reads and writes the prefixes"):
            await client.queue("q").get()


async def test_a_migration_that_a_full_cluster_has_refused_is_tried_again(autojump_clock, caplog):
    async def refuse(_):
        raise NoSpace(Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")

    async with queues() as (_, client, faulty):
        await client.put(b"__q/~~item/%017d-1-0" % delays.now(), "job")
        started_at = trio.current_time()
        assert await faulty(refuse).get(timeout=60) == b"job"
        assert trio.current_time() - started_at < 11
        assert "cannot be delivered until it has been moved" in caplog.text


@pytest.mark.parametrize("folder", [b"q/~later/", b"__q/~~item/"])
@pytest.mark.parametrize("seconds", [0, 86_400])
async def test_a_job_reads_under_10_kb_beside_many_delayed_items(autojump_clock, monkeypatch, folder, seconds):
    async def call(channel, request, *args, call=Channel.call, **options):
        sizes.append(len(encode(response := await call(channel, request, *args, **options))))
        return response

    sizes = []
    async with queues("job") as (_, client, _):
        due = delays.due_after(seconds)
        for start in range(0, 400, 100):
            keys = [b"%s%017d-%028x-0" % (folder, due, number) for number in range(start, start + 100)]
            await client.txn(success=[put_op(key, bytes(100)) for key in keys])
        monkeypatch.setattr(Channel, "call", call)
        async with client.queue("q").claim() as item:
            item.retry_after(0)
        assert 0 < sum(sizes) < 10_000
        await client.delete("__q/", prefix=True)
