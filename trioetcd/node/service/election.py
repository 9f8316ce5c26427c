"""The Election service: candidates elect a leader, which proclaims a value that others can observe."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code, ErrorKind
from trioetcd.node.calls import CallContext
from trioetcd.node.service.concurrency import (
    HistoryGoneError,
    KeyQueues,
    QueueEntry,
    created_at,
    end_of_queue,
    errors_as_unknown,
    first_in,
    header_of,
)
from trioetcd.node.service.headers import Headers
from trioetcd.node.service.kv import KvService

NOT_LEADER: Final = (Code.UNKNOWN, "election: not leader")
NO_LEADER: Final = (Code.UNKNOWN, "election: no leader")
MISSING_LEADER_KEY: Final = (Code.UNKNOWN, '"leader" field must be provided')

_PRESENT: Final = 0


class ElectionService:
    """Queues candidates as keys (see `concurrency`). The first key identifies the leader and holds its value."""

    def __init__(self, *, queues: KeyQueues, kv: KvService, headers: Headers) -> None:
        self._queues = queues
        self._kv = kv
        self._headers = headers

    async def campaign(self, request: m.CampaignRequest, context: CallContext) -> m.CampaignResponse:
        """Wait to be elected. As in etcd, the response header has the revision at which the candidate joined.

        Campaigning again with the same lease keeps the queue position and updates the value. A call that fails or is
        cancelled while waiting withdraws its candidacy.
        """
        with errors_as_unknown():
            context = self._queues.context_to_wait(context)
            lease = await self._queues.session(request.lease, context)
            place, header, is_first, kv = await self._queues.enter(request.name, lease, request.value, context)
            try:
                if kv is not None and kv.value != request.value:
                    await self._proclaim(place.key, place.revision, lease, request.value, context)
                exists = is_first or await self._queues.wait_turn(place, context) is not None
            except trio.Cancelled, ApiError:
                await self._queues.leave(place, context)
                raise
        if not exists:
            raise ApiError(*NOT_LEADER)
        return m.CampaignResponse(header=header, leader=_leader_key(request.name, place))

    async def proclaim(self, request: m.ProclaimRequest, context: CallContext) -> m.ProclaimResponse:
        """Update the leader's value. This also works for a waiting candidate, because only the key is checked."""
        leader = _given(request.leader)
        with errors_as_unknown():
            lease = await self._queues.session(leader.lease, context)
            header = await self._proclaim(leader.key, leader.rev, lease, request.value, context)
        return m.ProclaimResponse(header=header)

    async def leader(self, request: m.LeaderRequest, context: CallContext) -> m.LeaderResponse:
        """Return the current leader's key and value."""
        with errors_as_unknown():
            found = await self._kv.range(first_in(request.name + b"/"), context)
        if not found.kvs:
            raise ApiError(*NO_LEADER)
        return m.LeaderResponse(header=found.header, kv=found.kvs[0])

    async def resign(self, request: m.ResignRequest, context: CallContext) -> m.ResignResponse:
        """Give up leadership or candidacy. Resigning twice is not an error."""
        leader = _given(request.leader)
        with errors_as_unknown():
            # The lease is unused, but etcd grants one here and clients can observe it.
            await self._queues.session(leader.lease, context)
            header = await self._queues.delete(leader.key, leader.rev, context)
        return m.ResignResponse(header=header)

    async def observe(self, request: m.LeaderRequest, context: CallContext) -> AsyncGenerator[m.LeaderResponse]:
        """Yield the current leader's value, then every later leader and value, in order.

        Updates are skipped only if they are compacted before delivery. The stream runs until an error occurs.
        """
        try:
            async with aclosing(observe_queue(self._queues, self._kv, request.name + b"/", context)) as leaders:
                async for revision, kv in leaders:
                    yield m.LeaderResponse(header=self._headers.at(revision), kv=kv)
        except ApiError as error:
            # etcd closes the stream silently, even on permission errors. The exception is "no leader" for clients that
            # required one.
            if error == ApiError.of(ErrorKind.NO_LEADER):
                raise

    async def _proclaim(
        self, key: bytes, revision: int, lease: int, value: bytes, context: CallContext
    ) -> m.ResponseHeader:
        put = m.RequestOp(request_put=m.PutRequest(key=key, value=value, lease=lease))
        response = await self._kv.txn(m.TxnRequest(compare=[created_at(key, revision)], success=[put]), context)
        if not response.succeeded:
            raise ApiError(*NOT_LEADER)
        return header_of(response)


def _given(leader: m.LeaderKey | None) -> m.LeaderKey:
    if leader is None:
        raise ApiError(*MISSING_LEADER_KEY)
    return leader


def _leader_key(name: bytes, place: QueueEntry) -> m.LeaderKey:
    return m.LeaderKey(name=name, key=place.key, rev=place.revision, lease=place.lease)


async def observe_queue(
    queues: KeyQueues, kv: KvService, prefix: bytes, context: CallContext
) -> AsyncGenerator[tuple[int, m.KeyValue]]:
    """Yield (revision, first key) on every change, indefinitely. Use with `aclosing`.

    When that key is deleted, the queue is read at the revision of the deletion and the watch resumes from there, so
    even a short-lived leader is reported. If that history has been compacted, observation restarts from the current
    state.
    """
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
