"""Observes the first key of an election queue.

When that key is deleted, the queue is read at the revision of the deletion and the watch resumes from there, so even a
short-lived leader is reported. If that history has been compacted, observation restarts from the current state.
"""

from collections.abc import AsyncGenerator
from typing import Final

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.node.calls import CallContext
from trioetcd.node.service.concurrency import HistoryGoneError, KeyQueues, end_of_queue, first_in, header_of
from trioetcd.node.service.kv import KvService

_PRESENT: Final = 0


async def observe_queue(
    queues: KeyQueues, kv: KvService, prefix: bytes, context: CallContext
) -> AsyncGenerator[tuple[int, m.KeyValue]]:
    """Yield (revision, first key) on every change, indefinitely. Use with `aclosing`."""
    revision = _PRESENT
    while True:
        try:
            seen_at, first = await _first_at(kv, prefix, revision, context)
            if first is None:
                first = await _next_to_enter(queues, prefix, seen_at, context)
                seen_at = first.mod_revision
            yield seen_at, first
            request = m.WatchCreateRequest(key=first.key, start_revision=seen_at + 1)
            async with queues.changes(request, context) as changes:
                while (event := await changes.next()).kv.create_revision:
                    yield event.mod_revision, event.kv
            revision = event.mod_revision  # of the deletion
        except HistoryGoneError:
            revision = _PRESENT


async def _first_at(kv: KvService, prefix: bytes, revision: int, context: CallContext) -> tuple[int, m.KeyValue | None]:
    """Read the queue at `revision` (0 for the latest). Return the revision read and the first key, if any."""
    is_past = revision != _PRESENT
    try:
        found = await kv.range(first_in(prefix, revision=revision, serializable=is_past), context)
    except ApiError as error:
        if is_past and error == ApiError.of(ErrorKind.COMPACTED):
            raise HistoryGoneError from error
        raise
    return revision or header_of(found).revision, found.kvs[0] if found.kvs else None


async def _next_to_enter(queues: KeyQueues, prefix: bytes, seen_at: int, context: CallContext) -> m.KeyValue:
    """Wait for the first key to join a queue that was empty at `seen_at`."""
    request = m.WatchCreateRequest(
        key=prefix, range_end=end_of_queue(prefix), start_revision=seen_at + 1, filters=[m.FilterType.NODELETE]
    )
    async with queues.changes(request, context) as changes:
        return (await changes.next()).kv
