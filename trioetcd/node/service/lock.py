"""The Lock service: distributed mutexes backed by leases."""

from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code
from trioetcd.node.calls import CallContext
from trioetcd.node.service.concurrency import KeyQueues, errors_as_unknown
from trioetcd.node.service.kv import KvService

SESSION_EXPIRED: Final = (Code.UNKNOWN, "mutex: session is expired")
"""The error for a waiter whose key was deleted, or whose lease expired, before it acquired the lock."""


class LockService:
    """Queues callers as keys (see `concurrency`). The owner of the first key holds the lock."""

    def __init__(self, *, queues: KeyQueues, kv: KvService) -> None:
        self._queues = queues
        self._kv = kv

    async def lock(self, request: m.LockRequest, context: CallContext) -> m.LockResponse:
        """Acquire the named lock. Return immediately if the caller's lease already holds it.

        On success, the key was first in the queue at the header's revision. A call that fails or is cancelled while
        waiting deletes its key. The lease can expire at any time, so writes protected by the lock should use a
        transaction that compares the key's create revision.
        """
        with errors_as_unknown():
            context = self._queues.context_to_wait(context)
            lease = await self._queues.session(request.lease, context)
            place, header, is_first, _ = await self._queues.enter(request.name, lease, b"", context)
            if is_first:
                return m.LockResponse(header=header, key=place.key)
            try:
                seen = await self._queues.wait_turn(place, context)
            except trio.Cancelled, ApiError:
                await self._queues.leave(place, context)
                raise
        if seen is None:
            raise ApiError(*SESSION_EXPIRED)
        return m.LockResponse(header=seen, key=place.key)

    async def unlock(self, request: m.UnlockRequest, context: CallContext) -> m.UnlockResponse:
        """Release a lock by deleting its key. A missing key is not an error."""
        with errors_as_unknown():
            response = await self._kv.delete_range(m.DeleteRangeRequest(key=request.key), context)
        return m.UnlockResponse(header=response.header)
