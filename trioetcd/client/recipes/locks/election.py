"""Leader elections. Observers can follow the current leader and the value that it proclaims."""

from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from typing import Protocol

import trio

from trioetcd.api import messages as m
from trioetcd.client.blocks import Reads, pop_nowait
from trioetcd.client.errors import Compacted
from trioetcd.client.misuse import needs_with
from trioetcd.client.operations.lease import Lease
from trioetcd.client.operations.values import Value
from trioetcd.client.operations.watch import Watch
from trioetcd.client.recipes.locks.key_queue import KeyQueue, Ownership, Place
from trioetcd.client.recipes.locks.statistics import LockStatistics


class WatchOpener(Protocol):
    """Opens a watch on a prefix, starting at a revision."""

    def __call__(self, prefix: bytes, *, start_revision: int) -> AbstractAsyncContextManager[Watch]: ...


class Leadership(Ownership):
    """The leadership of an election. Fence writes with `guard` or `revision`.

    Like a lock, it also has `key`, `lease` and the boolean `lost`.
    """

    def __init__(self, *, queue: KeyQueue, place: Place, lease: Lease) -> None:
        super().__init__(place=place, lease=lease)
        self._queue = queue

    async def proclaim(self, value: Value) -> None:
        """Update the leader's value. Raises LeaseLost if leadership has been lost."""
        await self._queue.write(self._place, value)


class Observation:
    """An async iterator over an election's leaders and their proclaimed values.

    It starts with the current leader, if any, and resumes after connection failures. No leader is missed unless the
    history was compacted while the client was disconnected. The iteration ends when the `observe` block exits.
    """

    def __init__(self, *, queue: KeyQueue, open_watch: WatchOpener) -> None:
        self._queue = queue
        self._open_watch = open_watch
        self._connection = AsyncExitStack()
        self._watch: Watch | None = None
        self._candidates: dict[bytes, m.KeyValue] = {}
        self._last_leader: m.KeyValue | None = None
        self._unread: deque[m.KeyValue] = deque()  # at most one leader
        self._reads = Reads("observation")
        self.header: m.ResponseHeader = m.ResponseHeader()
        """The header of the response that reported the latest leader."""

    def __aiter__(self) -> Observation:
        return self

    async def __anext__(self) -> m.KeyValue:
        await self.wait_ready()
        return self.next_nowait()

    async def wait_ready(self) -> None:
        """Wait until `next_nowait` has a leader. Raises StopAsyncIteration if the block exits first."""
        await self._reads.next(self._find_leader)

    def next_nowait(self) -> m.KeyValue:
        """Return the leader that `wait_ready` has found, or raise `trio.WouldBlock`."""
        return pop_nowait(self._unread)

    async def aclose(self) -> None:
        """End the iteration and close the underlying watch."""
        await self._reads.aclose()
        self._unread.clear()
        await self._disconnect()

    async def _find_leader(self) -> None:
        await trio.lowlevel.checkpoint()
        while not self._unread:
            if self._watch is None:
                await self._queue.persist(self._reload)
            leader = min(self._candidates.values(), key=lambda kv: kv.create_revision, default=None)
            if leader is not None and leader != self._last_leader:
                self._last_leader = leader
                self._unread.append(leader)
                return
            await self._follow()

    async def _disconnect(self) -> None:
        self._watch = None
        await self._connection.aclose()

    async def _reload(self) -> None:
        """Read the current candidates and start watching for changes."""
        found = await self._queue.candidates()
        assert found.header is not None, "every range has a header"
        self._candidates = {kv.key: kv for kv in found.kvs}
        self.header = found.header
        watch = self._open_watch(self._queue.prefix, start_revision=found.header.revision + 1)
        self._watch = await self._connection.enter_async_context(watch)

    async def _follow(self) -> None:
        """Apply the next revision as a whole, because a candidate that is deleted with the leader never leads."""
        assert self._watch is not None
        try:
            events = await self._watch.next_revision_events()
        except Compacted:
            await self._disconnect()
            return
        self.header = self._watch.header
        for event in events:
            assert event.kv is not None, "every event has a key"
            if not event.is_delete and self._queue.is_candidate(event.kv):
                self._candidates[event.kv.key] = event.kv
            else:
                self._candidates.pop(event.kv.key, None)


class Election:
    """A named leader election; created by `Client.election`. Compatible with elections in etcd's Go client."""

    def __init__(
        self,
        *,
        queue: KeyQueue,
        open_lease: Callable[[int], AbstractAsyncContextManager[Lease]],
        open_watch: WatchOpener,
    ) -> None:
        self._queue = queue
        self._open_lease = open_lease
        self._open_watch = open_watch

    @needs_with
    @asynccontextmanager
    async def campaign(self, value: Value = b"", *, ttl: int = 10) -> AsyncIterator[Leadership]:
        """Wait until elected, remain the leader during the block, and resign on exit.

            async with client.election("scheduler").campaign("host-7") as leadership:
                await leadership.proclaim("host-7, 12 jobs")

        The candidate has a lease of `ttl` seconds that is kept alive. If the lease is lost or the leader's key is
        deleted, the block is cancelled and LeaseLost is raised. Once it is elected, observers see its `value`.

        A waiting candidate also raises LeaseLost after an outage longer than `ttl`, so a service should catch
        EtcdError and campaign again.
        """
        async with self._open_lease(ttl) as lease, self._queue.own(lease, value) as place:
            yield Leadership(queue=self._queue, place=place, lease=lease)

    async def leader(self) -> m.KeyValue | None:
        """Return the leader's key and proclaimed value, or None if there is no leader."""
        return await self._queue.first()

    async def statistics(self) -> LockStatistics:
        """Return the leader as the only holder, and the other candidates as waiters. Each `owner` is a value."""
        return await self._queue.statistics(is_election=True)

    @needs_with
    @asynccontextmanager
    async def observe(self) -> AsyncIterator[Observation]:
        """Follow the election, starting with its leader at the time the block is entered.

        ```python
        async with client.election("scheduler").observe() as leaders:
            async for leader in leaders:
                print(leader.value)
        ```
        """
        observation = Observation(queue=self._queue, open_watch=self._open_watch)
        try:
            await observation._reload()  # noqa: SLF001 # the election's own iterator
            yield observation
        finally:
            await observation.aclose()
