"""The Election service: candidates elect a leader, which proclaims a value that others can observe."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code, ErrorKind
from trioetcd.node.calls import CallContext
from trioetcd.node.service.concurrency import KeyQueues, QueueEntry, created_at, errors_as_unknown, first_in, header_of
from trioetcd.node.service.headers import Headers
from trioetcd.node.service.kv import KvService
from trioetcd.node.service.observation import observe_queue

NOT_LEADER: Final = (Code.UNKNOWN, "election: not leader")
NO_LEADER: Final = (Code.UNKNOWN, "election: no leader")
MISSING_LEADER_KEY: Final = (Code.UNKNOWN, '"leader" field must be provided')


class ElectionService:
    """Candidates are keys in a queue (`concurrency`); the owner of the first one leads, and its value is proclaimed."""

    def __init__(self, *, queues: KeyQueues, kv: KvService, headers: Headers) -> None:
        self._queues = queues
        self._kv = kv
        self._headers = headers

    async def campaign(self, request: m.CampaignRequest, context: CallContext) -> m.CampaignResponse:
        """Wait to be elected; the header is that of the candidacy, as etcd's.

        A second campaign with the same lease keeps its place and proclaims the new value. A call that is cancelled or
        fails while it waits withdraws its candidacy.
        """
        with errors_as_unknown():
            context = self._queues.context_to_wait(context)
            lease = await self._queues.session(request.lease, context)
            place, header, is_first, kv = await self._queues.enter(request.name, lease, request.value, context)
            try:
                if kv is not None and kv.value != request.value:
                    await self._proclaim(place.key, place.revision, lease, request.value, context)
                is_there = is_first or await self._queues.wait_turn(place, context) is not None
            except (trio.Cancelled, ApiError):
                await self._queues.leave(place, context)
                raise
        if not is_there:
            raise ApiError(*NOT_LEADER)
        return m.CampaignResponse(header=header, leader=_leader_key(request.name, place))

    async def proclaim(self, request: m.ProclaimRequest, context: CallContext) -> m.ProclaimResponse:
        """Change the value of a leader (or of a candidate: the key decides, not the place in the queue)."""
        leader = _given(request.leader)
        with errors_as_unknown():
            lease = await self._queues.session(leader.lease, context)
            header = await self._proclaim(leader.key, leader.rev, lease, request.value, context)
        return m.ProclaimResponse(header=header)

    async def leader(self, request: m.LeaderRequest, context: CallContext) -> m.LeaderResponse:
        """The current leader, and the value that it has proclaimed."""
        with errors_as_unknown():
            found = await self._kv.range(first_in(request.name + b"/"), context)
        if not found.kvs:
            raise ApiError(*NO_LEADER)
        return m.LeaderResponse(header=found.header, kv=found.kvs[0])

    async def resign(self, request: m.ResignRequest, context: CallContext) -> m.ResignResponse:
        """Give up a leadership or candidacy; no error if it has ended already."""
        leader = _given(request.leader)
        with errors_as_unknown():
            # The lease is not used, but one that is granted here is visible to clients, as with etcd.
            await self._queues.session(leader.lease, context)
            header = await self._queues.delete(leader.key, leader.rev, context)
        return m.ResignResponse(header=header)

    async def observe(self, request: m.LeaderRequest, context: CallContext) -> AsyncGenerator[m.LeaderResponse, None]:
        """Every leader and everything it proclaims, in order, beginning with the present one; never ends by itself.

        Leaders are left out only where history is compacted before it could be told. It ends where it cannot go on.
        """
        try:
            async with aclosing(observe_queue(self._queues, self._kv, request.name + b"/", context)) as leaders:
                async for revision, kv in leaders:
                    yield m.LeaderResponse(header=self._headers.at(revision), kv=kv)
        except ApiError as error:
            # etcd ends the stream without a word, also where a permission is missing; but for a leader of the cluster,
            # for who asked that there be one.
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
