"""`move_all`, `clear` and `remove` beside workers, faults and a server's limits, and what long queues cost."""

from collections import Counter
from contextlib import suppress
from itertools import groupby

import pytest
import trio

from tests.client.answers import CLUSTER, MEMBER
from tests.client.recipes.lossy_queues import lost, queues
from tests.client.recipes.queue_contents import HOUR, KEY_OF, fill, put_old, values, write
from trioetcd.api import messages as m
from trioetcd.client import EtcdError, NoSpace, RequestTooLarge, Unavailable, put_op
from trioetcd.client.recipes import layouts
from trioetcd.client.recipes.layouts import Kind, QueueKeys
from trioetcd.client.recipes.queues.discovery import find_queues
from trioetcd.client.transport.channel import Channel
from trioetcd.testing.simulation import simulate
from trioetcd.testing.virtual import VirtualEtcd

FAULTS = ("kill", "pause", "partition", "cut_connections", "lose_response", "pause_client")
"""A compaction would discard the history that the check reads."""


@pytest.fixture
def short_head(monkeypatch):
    """Lets a short queue be cleared in runs, which workers then reach."""
    monkeypatch.setattr("trioetcd.client.recipes.queues.removal._HEAD_ITEMS", 2)


class Run:
    """Workers finish, retry or set aside the items of `jobs`. Only the operator moves any to `parked`."""

    def __init__(self, etcd):
        self.etcd, self.random = etcd, etcd.random
        self.confirmed, self.reported, self.has_doubts = set(), Counter(), False

    async def produce(self):
        async with self.etcd.connect() as client:
            for number in range(80):
                with suppress(EtcdError):
                    await client.queue("jobs").put(str(number), delay=self.random.choice([0, 0, 0, 1, HOUR]))
                    self.confirmed.add(b"%d" % number)
                await trio.sleep(self.random.uniform(0, 0.1))

    async def work(self):
        async with self.etcd.connect() as client:
            while True:
                try:
                    async with client.queue("jobs").claim(ttl=3) as item:
                        await trio.sleep(self.random.uniform(0, 0.5))
                        item.on_success(put_op(b"done/" + item.value, ""))
                        if (choice := self.random.random()) < 0.3:
                            item.set_aside("jobs/failed")
                        elif choice < 0.5:
                            item.retry_after(self.random.choice([0, 0.5]))
                except* EtcdError:
                    await trio.sleep(0.1)

    async def operate(self):
        async with self.etcd.connect() as client:
            jobs = client.queue("jobs")

            async def remove():
                items = [item async for item in jobs.items()]
                return await jobs.remove(self.random.choice(items[:5])) if items else 0

            actions = [
                ("deleted", remove),
                ("deleted", jobs.clear),
                ("moved", lambda: jobs.move_all("parked")),
                ("moved", lambda: client.queue("parked").move_all("jobs")),
                ("moved", lambda: client.queue("jobs/failed").move_all("jobs")),
            ]
            for _ in range(8):
                await trio.sleep(self.random.uniform(0, 1))
                (effect, action), count = self.random.choice(actions), None
                with trio.move_on_after(self.random.choice([0.1, HOUR, HOUR])), suppress(EtcdError):
                    count = await action()
                self.reported[effect] += count or 0
                self.has_doubts |= count is None


async def replay(client):
    """Check each revision. Return the fate of each value, and the operator's effects."""
    places, claims, fates, effects = {}, set(), {}, Counter()
    async with client.history("", prefix=True) as history:
        events = [event async for event in history]
    for _, group in groupby(events, key=lambda event: event.kv.mod_revision):
        gone, added, done, held = {}, {}, set(), set(claims)
        for event in group:
            key = layouts.parse_queue_key(event.key, b"", 0)
            if key is None:
                done.add(event.key.removeprefix(b"done/"))
            elif key.kind is Kind.CLAIM:
                (claims.discard if event.is_delete else claims.add)(key.item_id)
            elif key.kind is not Kind.COUNTER and event.is_delete:
                gone[places.pop(event.key)] = key
            elif key.kind is not Kind.COUNTER:
                assert event.key not in places, "an item was overwritten"
                assert event.value not in added, "an item was duplicated"
                places[event.key], added[event.value] = event.value, key
        assert not (added.keys() - gone.keys()) & fates.keys(), "an item was duplicated"
        assert done <= gone.keys() - added.keys()
        fates |= dict.fromkeys(added, "queued")
        for value, key in gone.items():
            if value in done:
                fates[value] = "done"
            elif value not in added or key.name != b"jobs" or added[value].name == b"parked":
                assert key.name != b"jobs" or key.item_id not in held, "an item was taken from its worker"
                assert value in added or key.name == b"jobs", "a move has lost an item"
                effects["moved" if value in added else "deleted"] += 1
                fates[value] = "queued" if value in added else "deleted"
    return fates, effects


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.always
def test_every_item_is_accounted_for_beside_workers_and_faults(seed, short_head):
    async def main():
        async with VirtualEtcd(**CLUSTER, seed=seed, latency=0.01).running() as etcd:
            run = Run(etcd)
            async with etcd.random_faults(*FAULTS, outage=5), trio.open_nursery() as workers:
                for _ in range(3):
                    workers.start_soon(run.work)
                async with trio.open_nursery() as nursery:
                    for task in run.produce, run.operate, run.operate:
                        nursery.start_soon(task)
                workers.cancel_scope.cancel()
            await trio.sleep(5)  # for requests that are still on their way
            async with etcd.connect() as client:
                fates, effects = await replay(client)
                left = [await values(client.queue(name)) for name in ("jobs", "jobs/failed", "parked")]
        assert sorted(value for each in left for value in each) == sorted(v for v in fates if fates[v] == "queued")
        assert run.confirmed <= fates.keys()
        assert run.reported <= effects if run.has_doubts else run.reported == effects
        assert effects

    simulate(main, seed=seed)


async def test_a_worker_that_reaches_a_run_keeps_its_item_and_the_rest_is_cleared(autojump_clock, short_head):
    async with queues() as (_, client, faulty):
        await fill(client, "q", 20)
        lease = await client.lease_grant(HOUR)

        async def claim_first(send):
            await client.put("__q/0000000000000001011", "worker", lease=lease)
            return await send()

        assert await faulty(claim_first).clear() == 19
        assert await values(client.queue("q")) == [b"10"]
        await client.lease_revoke(lease)


@pytest.mark.parametrize("action", ["clear", "move_all", "remove"])
async def test_a_request_that_arrives_after_the_items_were_put_back_does_nothing(autojump_clock, short_head, action):
    async with queues() as (_, client, faulty):
        await fill(client, "q", 6)
        item, requests = await anext(client.queue("q").items()), []

        async def hold_back(send):
            requests.append(send)
            raise lost()

        with pytest.raises(Unavailable):
            await getattr(faulty(hold_back), action)(*{"move_all": ["r"], "remove": [item]}.get(action, []))
        assert await client.queue("q").clear() == 6
        await fill(client, "q", 6)
        await requests[0]()
        assert (await client.queue("q").qsize(), await client.queue("r").qsize()) == (6, 0)


async def test_a_move_overwrites_no_item_that_a_producer_has_given_the_same_key(autojump_clock):
    async with queues("a", "b") as (_, client, faulty):

        async def produce_first(send):
            revision = (await client.get("r/")).header.revision
            await write(client, [(QueueKeys(b"r").new_item(revision, suffix), "x") for suffix in range(1, 1000)])
            return await send()

        assert await faulty(produce_first).move_all("r") == 2
        assert [pair.value for pair in (await client.get("r/", prefix=True)).kvs] == [b"x"] * 999 + [b"a", b"b"]


@pytest.mark.parametrize("action", ["clear", "move_all"])
async def test_compactions_do_not_interrupt_it_and_later_items_stay(autojump_clock, monkeypatch, action):
    async def call(channel, request, *args, call=Channel.call, **options):
        response = await call(channel, request, *args, **options)
        if channel is client._channel:
            await other.queue("q").put("later")
            await other.compact((await other.get("q")).header.revision)
        return response

    async with queues() as (etcd, client, _), etcd.connect() as other:
        await fill(client, "q", 100)
        with monkeypatch.context() as patch:
            patch.setattr(Channel, "call", call)
            count = await (client.queue("q").clear() if action == "clear" else client.queue("q").move_all("r"))
        assert count == 100 + (action == "move_all")  # its first request looks for 4.0.0's items
        assert {*await values(client.queue("q"))} == {b"later"}


async def test_everything_works_with_few_operations_per_transaction(autojump_clock):
    async with VirtualEtcd(**MEMBER, max_txn_ops=6).running() as etcd, etcd.connect() as client:
        for number in range(40):
            await client.queue("q").put(str(number))
        assert await client.queue("q").move_all("r") == 40
        assert await values(client.queue("r")) == [b"%d" % number for number in range(40)]
        await put_old(client, "r", "old")
        assert (await client.queue("r").qsize(), await client.queue("r").clear()) == (40, 41)


async def test_a_full_cluster_can_be_cleared_and_loses_no_item_in_a_move(autojump_clock, short_head):
    async with VirtualEtcd(**MEMBER).running() as etcd, etcd.connect() as client:
        await fill(client, "q", 10)
        await put_old(client, "q", "old")
        member = (await client.status()).header.member_id
        await client.call(m.AlarmRequest(action=m.AlarmAction.ACTIVATE, memberID=member, alarm=m.AlarmType.NOSPACE))
        queue = client.queue("q")
        with pytest.raises(NoSpace):
            await queue.move_all("r")
        assert await queue.remove(await anext(queue.items()))
        assert (await queue.clear(), await values(queue)) == (10, [])


async def test_an_item_that_is_too_large_to_move_is_named_and_the_others_follow_once_it_is_removed(autojump_clock):
    async with VirtualEtcd(**MEMBER, max_request_bytes=2000).running() as etcd, etcd.connect() as client:
        queue = client.queue("q")
        for value in "first", "x" * 1850, "last":
            await queue.put(value)
        with pytest.raises(RequestTooLarge, match="cannot be moved; remove it") as caught:
            await queue.move_all("r")
        assert (item := await anext(queue.items())).id in caught.value.__notes__[0]
        assert (await queue.remove(item), await queue.move_all("r")) == (True, 1)
        assert await values(client.queue("r")) == [b"first", b"last"]


@pytest.fixture
def traffic(monkeypatch):
    """Counts the requests, and the keys in their responses."""
    counts = Counter()

    async def call(channel, request, *args, call=Channel.call, **options):
        response = await call(channel, request, *args, **options)
        results = [op.response for op in response.responses] if isinstance(response, m.TxnResponse) else [response]
        counts.update(requests=1, keys=sum(len(found.kvs) for found in results if isinstance(found, m.RangeResponse)))
        return response

    monkeypatch.setattr(Channel, "call", call)
    return counts


@pytest.mark.parametrize("kind", KEY_OF)
async def test_looking_at_a_queue_costs_the_same_for_any_length(autojump_clock, traffic, kind):
    async def cost_of(name, count):
        await fill(client, name, count, kind)
        await fill(client, f"{name}/failed", count)
        traffic.clear()
        found = await client.queue(name).statistics()
        assert (found.waiting + found.delayed, (await anext(client.queue(name).items())).value) == (count, b"0")
        if kind != "go":
            assert len([queue async for queue in find_queues(client, name[:2].encode(), name[:1].encode() + b"0")]) == 2
        return traffic.copy()

    async with VirtualEtcd(**MEMBER).running() as etcd, etcd.connect() as client:
        assert await cost_of("b/q", 300) >= await cost_of("c/q", 700)


async def test_a_large_folder_does_not_delay_the_queues_behind_it(autojump_clock, traffic):
    async with queues("item") as (_, client, _):
        await write(client, [(f"a/users/{number}/name", "") for number in range(1000)])
        await write(client, [(f"b/user{number}", "") for number in range(1000)])
        for name in "a/users/999/inbox", "b/x":
            await client.queue(name).put("item")
        traffic.clear()
        costs = {name: traffic["keys"] async for name in find_queues(client, b"", b"\0")}
    assert costs.keys() == {b"q", b"b/x", b"a/users/999/inbox"}
    assert max(costs[b"q"], costs[b"b/x"]) < 400
    assert traffic["keys"] == 2003
