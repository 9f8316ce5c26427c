"""Clients that do one thing after the other through random members, and note what they were told."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from random import Random

import trio

from tests.node.history import ALL, KEYS, Past, Replay, Seen
from trioetcd.api import messages as m
from trioetcd.client import Client, Compacted, EtcdError, get_op, mod_revision_of, put_op
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.watch_recorder import revision_of

Call = Callable[[Client, bytes, float], Awaitable[Seen]]


class Clients:
    """Put, get, swap and delete through random members, one after the other each, and note what was answered."""

    def __init__(self, cluster: MemoryCluster, random: Random) -> None:
        self.seen: list[Seen] = []
        self.attempted: dict[bytes, bytes] = {}
        self._cluster = cluster
        self._random = random
        self._found: dict[bytes, int] = {}

    def calls(self) -> tuple[Call, ...]:
        """What is called, each as often as it is here."""
        one_key = (self._put, self._put, self._put, self._get, self._get, self._swap, self._delete)
        return (*one_key, self._get_all, self._get_all, self._delete_all, self._put_in_a_row)

    async def run(self) -> None:
        calls = self.calls()
        while True:
            await trio.sleep(self._random.uniform(0, 1))
            if running := self._cluster.running:
                call, member = self._random.choice(calls), self._random.choice(running)
                with suppress(EtcdError), trio.move_on_after(10):
                    self.seen.append(await call(member.client, self._random.choice(KEYS), trio.current_time()))

    def _new_value(self, key: bytes) -> bytes:
        value = b"%d" % len(self.attempted)
        self.attempted[value] = key
        return value

    async def _put(self, client: Client, key: bytes, began: float) -> Seen:
        value = self._new_value(key)
        revision = header_revision((await client.put(key, value)).header)
        return Seen(began, trio.current_time(), key, revision, written=value)

    async def _put_in_a_row(self, client: Client, key: bytes, began: float) -> Seen:
        """Followers apply such puts in groups; a read through any member has the last one all the same."""
        for _ in range(3):
            self.seen.append(await self._put(client, key, began))
            began = trio.current_time()
        return await self._get(
            self._random.choice([client, *(one.client for one in self._cluster.running)]), key, began
        )

    async def _get(self, client: Client, key: bytes, began: float) -> Seen:
        got = await client.get(key)
        return self._note_found(began, key, header_revision(got.header), got.kvs)

    async def _swap(self, client: Client, key: bytes, began: float) -> Seen:
        value, expected = self._new_value(key), self._found.get(key, 0)
        compare = [mod_revision_of(key) == expected]
        txn = await client.txn(compare=compare, success=[put_op(key, value)], failure=[get_op(key)])
        revision = header_revision(txn.header)
        if txn.succeeded:
            return Seen(began, trio.current_time(), key, revision, written=value, expected=expected)
        found = txn.responses[0].response_range
        assert found is not None
        return self._note_found(began, key, revision, found.kvs)._replace(expected=expected)

    async def _delete(self, client: Client, key: bytes, began: float) -> Seen:
        gone = await client.delete(key)
        return Seen(began, trio.current_time(), key, header_revision(gone.header), deleted=gone.deleted)

    async def _get_all(self, client: Client, _: bytes, began: float) -> Seen:
        got = await client.get(ALL, prefix=True)
        return Seen(began, trio.current_time(), ALL, header_revision(got.header), found=tuple(got.kvs))

    async def _delete_all(self, client: Client, _: bytes, began: float) -> Seen:
        gone = await client.delete(ALL, prefix=True)
        return Seen(began, trio.current_time(), ALL, header_revision(gone.header), deleted=gone.deleted)

    def _note_found(self, began: float, key: bytes, revision: int, kvs: Sequence[m.KeyValue]) -> Seen:
        found = kvs[0] if kvs else m.KeyValue()
        self._found[key] = found.mod_revision
        return Seen(began, trio.current_time(), key, revision, value=found.value, mod_revision=found.mod_revision)


class Watching:
    """Watches everything from the beginning, through whichever member is there."""

    def __init__(self, cluster: MemoryCluster) -> None:
        self.events: list[m.Event] = []
        self._cluster = cluster

    async def run(self) -> None:
        async with self._cluster.client.watch("", prefix=True, start_revision=1) as watch:
            async for event in watch:
                self.events.append(event)

    def has_reached(self, revision: int) -> bool:
        return bool(self.events) and revision_of(self.events[-1]) >= revision


class LeasingClients(Clients):
    """They put with leases of some seconds too, watch, and read and watch the past."""

    def __init__(self, cluster: MemoryCluster, random: Random, watching: Watching) -> None:
        super().__init__(cluster, random)
        self.pasts: list[Past] = []
        self.replays: list[Replay] = []
        self.compacted = 0
        self._watching = watching

    def calls(self) -> tuple[Call, ...]:
        leasing = self._put_with_lease, self._put_all_with_lease
        return (*super().calls(), *leasing, self._get_past, self._watch_past, self._watch_now)

    def past_revision(self) -> int:
        """Some revision that every watcher has seen."""
        return self._random.randint(1, revision_of(self._watching.events[-1]) if self._watching.events else 1)

    async def _put_with_lease(self, client: Client, key: bytes, began: float) -> Seen:
        lease = await client.call(m.LeaseGrantRequest(TTL=self._random.randint(1, 5)))
        value = self._new_value(key)
        revision = header_revision((await self._cluster.client.put(key, value, lease=lease.ID)).header)
        return Seen(began, trio.current_time(), key, revision, written=value)

    async def _put_all_with_lease(self, client: Client, _: bytes, began: float) -> Seen:
        """All keys end together, in slices."""
        lease = await client.call(m.LeaseGrantRequest(TTL=self._random.randint(1, 5)))
        for key in KEYS:
            value, began = self._new_value(key), trio.current_time()
            revision = header_revision((await client.put(key, value, lease=lease.ID)).header)
            self.seen.append(Seen(began, trio.current_time(), key, revision, written=value))
        return self.seen[-1]

    async def _get_past(self, client: Client, key: bytes, began: float) -> Seen:
        revision = self.past_revision()
        try:
            got = await client.get(ALL, prefix=True, revision=revision)
        except Compacted:
            self.compacted += 1
        else:
            self.pasts.append(Past(revision, tuple(got.kvs)))
        return await self._get(self._cluster.client, key, began)  # the member may be down by now, and its client gone

    async def _watch_past(self, _: Client, key: bytes, began: float) -> Seen:
        await self._watch(self._cluster.client, self.past_revision())
        return await self._get(self._cluster.client, key, began)

    async def _watch_now(self, client: Client, key: bytes, began: float) -> Seen:
        """Through a member that may have no other watcher."""
        got = await self._get(client, key, began)
        with suppress(RuntimeError):  # the member ended, and its client with it
            await self._watch(client, got.revision + 1)
        return got

    async def _watch(self, client: Client, start: int) -> None:
        events: list[m.Event] = []
        with suppress(EtcdError), trio.move_on_after(2):
            try:
                async with client.watch(ALL, prefix=True, start_revision=start) as watch:
                    async for event in watch:
                        events.append(event)  # noqa: PERF401 # those before a cancellation count
            except Compacted:
                self.compacted += 1
        self.replays.append(Replay(start, tuple(events)))


def header_revision(header: m.ResponseHeader | None) -> int:
    assert header is not None
    return header.revision
