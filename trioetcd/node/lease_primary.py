"""Lease calls that only the leader can answer: keep-alives and remaining times.

A leader answers when it is sure that it leads and has applied all that was acknowledged before it was asked
(ReadIndex). One that was deposed without knowing would keep alive what its successor revokes (etcd issues 15247,
14758). A leader that is not sure waits; a member that does not lead says so, and the asker tries the next leader.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.node.consensus.proposals import Proposals
from trioetcd.node.consensus.reads import LinearizableReads
from trioetcd.node.leader_calls import NotPrimary
from trioetcd.node.lessor import Lessor
from trioetcd.storage.internal_ops import LeasesRemaining
from trioetcd.storage.leases import Lease
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.requests import RaftRequest
from trioetcd.storage.standby import READ_ONLY

ASK_ALONE: Final = -1
"""Stands in place of a TTL: ask for this lease by itself, as its answer must wait."""


class LeasePrimary:
    """Answers for the leader, to this member's own clients and to other members."""

    def __init__(
        self, *, machine: StateMachine, lessor: Lessor, reads: LinearizableReads, proposals: Proposals
    ) -> None:
        self._machine = machine
        self._lessor = lessor
        self._reads = reads
        self._proposals = proposals

    async def keep_alive(self, lease_id: int) -> int:
        """Renew a lease; return its TTL in seconds, 0 when there is no such lease.

        An expired lease cannot be renewed: waits until it is revoked. Raises `NotPrimary`, and `ApiError` when a
        checkpoint of the lease could not be cleared.
        """
        term = await self._confirmed_term()
        lessor = self._lessor
        while True:
            if lessor.term != term:
                raise NotPrimary("leadership was lost meanwhile")
            lease = lessor.find(lease_id)
            if lease is None:
                return 0
            if lessor.is_expired(lease):
                await lessor.wait_gone(lease)
            elif lessor.is_checkpointed(lease):
                await self._clear(lease, term)
            else:
                return lessor.renew(lease)

    async def refuse_on_standby(self) -> None:
        """Raise `ApiError` on a standby, which has no lease timers."""
        if self._machine.standby.active:
            await self._reads.wait_linearizable()  # it may have just been promoted
            if self._machine.standby.active:
                raise ApiError(*READ_ONLY)

    def keep_alive_now(self, lease_id: int) -> int | None:
        """As `keep_alive`, when that would not wait; None when it would, or when this member does not lead."""
        if self._lessor.term is None or not self._reads.may_read_now():
            return None
        ttl = self._renew_now(lease_id)
        return None if ttl == ASK_ALONE else ttl

    async def keep_alive_many(self, lease_ids: Sequence[int]) -> list[int]:
        """As `keep_alive` of each, but waits only to confirm the leadership: leases that need another wait get -1.

        Raises `NotPrimary`.
        """
        await self._confirmed_term()
        return [self._renew_now(lease_id) for lease_id in lease_ids]

    def _renew_now(self, lease_id: int) -> int:
        lessor = self._lessor
        lease = lessor.find(lease_id)
        if lease is None:
            return 0
        if lessor.is_checkpointed(lease) or lessor.is_expired(lease):
            return ASK_ALONE
        return lessor.renew(lease)

    async def time_to_live(self, request: m.LeaseTimeToLiveRequest) -> m.LeaseTimeToLiveResponse:
        """The remaining time of a lease, and its keys if asked for; TTL -1 when there is none. Without a header.

        Raises `NotPrimary`.
        """
        await self._confirmed_term()
        lease = self._lessor.find(request.ID)
        if lease is None:
            return m.LeaseTimeToLiveResponse(ID=request.ID, TTL=-1)
        return m.LeaseTimeToLiveResponse(
            ID=request.ID,
            TTL=int(self._lessor.remaining_seconds(lease)),
            grantedTTL=lease.ttl_seconds,
            keys=list(self._machine.leases.keys_of(lease)) if request.keys else [],
        )

    async def _confirmed_term(self) -> int:
        """Confirm that this member leads and has applied everything that any leader acknowledged; return the term."""
        term = self._lessor.term
        if term is None:
            raise NotPrimary("another member leads, or none")
        try:
            await self._reads.wait_linearizable()
        except ApiError as error:
            raise NotPrimary(f"leadership was not confirmed: {error.message}") from error
        # The read may have been answered by another leader; by now this member has heard of it.
        if self._lessor.term != term:
            raise NotPrimary("leadership was lost meanwhile")
        return term

    async def _clear(self, lease: Lease, term: int) -> None:
        """Clear a lease's checkpoint through the log, so that the next leader does not expire the lease by it.

        The log keeps the order of proposals, so this comes after every checkpoint taken so far; none is taken
        meanwhile.
        """
        cleared = m.LeaseCheckpoint(ID=lease.id, remaining_TTL=0)
        with self._lessor.clearing(lease):
            try:
                await self._proposals.submit(RaftRequest(LeasesRemaining(term=term, checkpoints=[cleared])))
            except ApiError as error:
                if error == ApiError.of(ErrorKind.NOT_LEADER):
                    raise NotPrimary("leadership was lost meanwhile") from error
                raise
