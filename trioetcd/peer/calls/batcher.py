"""Lets the calls that a member forwards to the leader share HTTP requests."""

from collections import Counter
from collections.abc import Awaitable, Callable, Hashable, Sequence
from itertools import batched
from typing import Final, cast

import trio

from trioetcd.node.protocols import ForwardFailed
from trioetcd.scheduling.waiters import Parked

_REQUEST_ITEMS_MAX: Final = 3000  # an item has at most 21 bytes, so a request fits into `leases.BODY_BYTES_MAX`


class Batcher[K: Hashable, V]:
    """Keeps up to `in_flight_max` batches in flight to each leader. Items that arrive meanwhile share the next one.

    An item never joins a batch in flight, even if that has an equal item, so no result is older than its call.
    `send(leader_id, items)` returns a result for each item, or raises `ForwardFailed`.
    """

    def __init__(self, send: Callable[[int, Sequence[K]], Awaitable[Sequence[V]]], *, in_flight_max: int = 1) -> None:
        self._send = send
        self._in_flight_max = in_flight_max
        self._waiting: dict[int, list[tuple[Sequence[K], Parked]]] = {}  # by leader ID
        self._senders = Counter[int]()  # the tasks that send to each leader; none exits while calls are waiting

    async def join(self, nursery: trio.Nursery | None, member_id: int, items: Sequence[K]) -> dict[K, V]:
        """Add items to the next batch, and return the results of the whole batch.

        The batch is sent in `nursery`, so cancelling one caller does not affect the others.
        """
        if nursery is None:
            raise ForwardFailed("the member is stopping")
        parked = Parked()
        waiting = self._waiting.setdefault(member_id, [])
        waiting.append((items, parked))
        if len(waiting) == 1 and self._senders[member_id] < self._in_flight_max:
            self._senders[member_id] += 1
            nursery.start_soon(self._send_queued, member_id)
        return cast("dict[K, V]", await parked.wait())

    async def _send_queued(self, member_id: int) -> None:
        try:
            while waiting := self._waiting.pop(member_id, None):
                await self._send_batch(member_id, [one for one in waiting if one[1].is_waiting])
        finally:
            self._senders[member_id] -= 1

    async def _send_batch(self, member_id: int, waiting: Sequence[tuple[Sequence[K], Parked]]) -> None:
        """Send a batch, in concurrent requests if it is large, and deliver the result to its waiters."""
        items = list(dict.fromkeys(item for some, _ in waiting for item in some))
        results: dict[K, V] = {}
        failures: list[str] = []

        async def send(part: Sequence[K]) -> None:
            try:
                results.update(zip(part, await self._send(member_id, part), strict=True))
            except ForwardFailed as failure:
                failures.append(str(failure))

        if len(items) > _REQUEST_ITEMS_MAX:
            async with trio.open_nursery() as nursery:
                for part in batched(items, _REQUEST_ITEMS_MAX, strict=False):
                    nursery.start_soon(send, part)
        elif items:
            await send(items)
        for _, parked in waiting:
            if failures:
                parked.fail(ForwardFailed(failures[0]))
            else:
                parked.wake(results)
