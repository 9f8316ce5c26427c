"""Removes an item from a queue so that a lost response does not lose it.

The transaction that removes an item also writes a random token to the queue's receipt key. After a lost response, the
consumer repeats it. If the item is gone by then, the key history shows whose token was written at the revision of the
removal, and what the item was.

Only the history matters, so all consumers share one receipt key, and any of them may delete it at any time. Each does
so soon after a removal. If it dies first, the next consumer that finds the queue empty deletes the key (see `backlog`).
"""

import math
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from random import Random
from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.client.blocks import Tasks
from trioetcd.client.errors import Compacted, EtcdError, NoSpace
from trioetcd.client.log import LOGGER
from trioetcd.client.operations.calls import Calls
from trioetcd.client.operations.txn import put_op
from trioetcd.client.recipes.deletions import revision_of
from trioetcd.client.transport.channel import ClientClosed
from trioetcd.client.transport.failures import Meaning, meaning_of, persist

_PAUSE_SECONDS: Final = 0.1
"""The time between deletions of receipts, so that a busy consumer writes about once per item."""

type Send = Callable[[Sequence[m.RequestOp]], Awaitable[m.TxnResponse]]
"""Sends the transaction that removes the item, with further writes. Both of its branches read the item first."""


class Removal:
    """One attempt to remove `item`. `retry_deadline` returns the time at which to give up during an outage."""

    def __init__(
        self,
        calls: Calls,
        random: Random,
        send: Send,
        *,
        item: m.KeyValue,
        receipt: bytes,
        retry_deadline: Callable[[], float],
    ) -> None:
        self._calls = calls
        self._random = random
        self._send = send
        self._item = item
        self._receipt = receipt
        self._retry_deadline = retry_deadline
        self._token = b"%032x" % self._random.getrandbits(128)

    async def run(self) -> m.TxnResponse:
        """Return the response of the transaction that has removed the item, or else of one that has failed."""
        try:
            return await self._send_with_receipt()
        except NoSpace:  # etcd reports this even after it has applied a transaction
            return await self._settle(await self._send(()))  # a full cluster still accepts deletions
        except EtcdError as error:
            if meaning_of(error) is not Meaning.UNKNOWN:
                raise
            try:
                return await self._settle(await self._repeat())
            except (EtcdError, ClientClosed) as failure:
                raise error from failure  # the outcome is still unknown, whatever the later failure means

    async def _send_with_receipt(self) -> m.TxnResponse:
        return await self._send([put_op(self._receipt, self._token)])

    async def _repeat(self) -> m.TxnResponse:
        with suppress(NoSpace):
            return await self._persist(self._send_with_receipt)
        return await self._send(())

    async def _persist(self, call: Callable[[], Awaitable[m.TxnResponse]]) -> m.TxnResponse:
        return await persist(call, self._random, repeatable=True, deadline=self._retry_deadline())

    async def _settle(self, repeated: m.TxnResponse) -> m.TxnResponse:
        if repeated.succeeded or self._is_in(repeated.responses[0].response_range):
            return repeated
        return await self._persist(partial(self._read_history, repeated))

    async def _read_history(self, failed: m.TxnResponse) -> m.TxnResponse:
        """Bisect for the revision that removed the item. Raises Compacted if the one before it is gone."""
        present, absent = self._item.mod_revision, revision_of(failed)
        while absent - present > 1:
            middle, is_present = (present + absent) // 2, True
            with suppress(Compacted):
                is_present = self._is_in(await self._calls.get(self._item.key, revision=middle, keys_only=True))
            present, absent = (middle, absent) if is_present else (present, middle)
        item = await self._calls.get(self._item.key, revision=present)
        receipts = (await self._calls.get(self._receipt, revision=absent)).kvs
        if [pair.value for pair in receipts] != [self._token]:
            return failed
        return m.TxnResponse(failed.header, succeeded=True, responses=[m.ResponseOp(response_range=item)])

    def _is_in(self, found: m.RangeResponse) -> bool:
        return any(pair.mod_revision == self._item.mod_revision for pair in found.kvs)


class Receipts:
    """Deletes the receipt keys of one client in the background. Queues are identified by their full names."""

    def __init__(self) -> None:
        self._is_due: dict[bytes, bool] = {}  # the queues that have a task
        self._deleted_at = -math.inf

    def discard(self, queue: bytes, tasks: Tasks, delete: Callable[[], Awaitable[object]]) -> None:
        if queue not in self._is_due:
            tasks.start_cleanup(partial(self._delete, queue, delete))
        self._is_due[queue] = True

    async def _delete(self, queue: bytes, delete: Callable[[], Awaitable[object]]) -> None:
        try:
            while self._is_due[queue]:
                await trio.sleep_until(self._deleted_at + _PAUSE_SECONDS)
                self._is_due[queue], self._deleted_at = False, trio.current_time()
                await delete()
        except (EtcdError, ClientClosed) as error:
            LOGGER.debug("leaving the receipt of the queue %r to its next consumer: %r", queue, error)
        finally:
            del self._is_due[queue]
