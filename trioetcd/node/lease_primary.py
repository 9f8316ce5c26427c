"""Leader-only lease operations: keep-alives and TTL queries.

The leader first confirms its leadership with ReadIndex. Otherwise a deposed leader could renew a lease that its
successor is revoking (etcd issues 15247 and 14758). Other members raise `NotPrimary`, and the caller retries with the
next leader.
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

RETRY_ONE: Final = -1
"""A placeholder TTL in a batch result: this renewal has to wait and must be retried individually."""


class LeasePrimary:
    """Serves lease requests on the leader, for both local clients and peers."""

    def __init__(
        self, *, machine: StateMachine, lessor: Lessor, reads: LinearizableReads, proposals: Proposals
    ) -> None:
        self._machine = machine
        self._lessor = lessor
        self._reads = reads
        self._proposals = proposals

    async def keep_alive(self, lease_id: int) -> int:
        """Renew a lease and return its TTL in seconds, or 0 if it does not exist.

        If the lease has expired, wait for its revocation. May raise `NotPrimary`, or `ApiError` if the lease's
        checkpoint cannot be cleared.
        """
        term = await self._confirmed_term()
        lessor = self._lessor
        while True:
            if lessor.term != term:
                raise NotPrimary("leadership was lost during the request")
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
        """Like `keep_alive`, but return None if it would block or this member is not the leader."""
        if self._lessor.term is None or not self._reads.may_read_now():
            return None
        ttl = self._renew_now(lease_id)
        return None if ttl == RETRY_ONE else ttl

    async def keep_alive_many(self, lease_ids: Sequence[int]) -> list[int]:
        """Renew leases and return their TTLs, with `RETRY_ONE` for any that would block. May raise `NotPrimary`."""
        await self._confirmed_term()
        return [self._renew_now(lease_id) for lease_id in lease_ids]

    def _renew_now(self, lease_id: int) -> int:
        lessor = self._lessor
        lease = lessor.find(lease_id)
        if lease is None:
            return 0
        if lessor.is_checkpointed(lease) or lessor.is_expired(lease):
            return RETRY_ONE
        return lessor.renew(lease)

    async def time_to_live(self, request: m.LeaseTimeToLiveRequest) -> m.LeaseTimeToLiveResponse:
        """Return a lease's remaining time and, if requested, its keys.

        The TTL is -1 if the lease does not exist. The response has no header. May raise `NotPrimary`.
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
        """Confirm leadership, wait until all acknowledged writes are applied, and return the term."""
        term = self._lessor.term
        if term is None:
            raise NotPrimary("this member is not the leader")
        try:
            await self._reads.wait_linearizable()
        except ApiError as error:
            raise NotPrimary(f"leadership was not confirmed: {error.message}") from error
        # If a new leader confirmed the read, this member's term has changed by now.
        if self._lessor.term != term:
            raise NotPrimary("leadership was lost during the request")
        return term

    async def _clear(self, lease: Lease, term: int) -> None:
        """Clear a lease's checkpoint through Raft, so that the next leader does not expire the lease early.

        Proposals are ordered, so this follows all earlier checkpoints. No new checkpoint is taken in the meantime.
        """
        cleared = m.LeaseCheckpoint(ID=lease.id, remaining_TTL=0)
        with self._lessor.clearing(lease):
            try:
                await self._proposals.submit(RaftRequest(LeasesRemaining(term=term, checkpoints=[cleared])))
            except ApiError as error:
                if error == ApiError.of(ErrorKind.NOT_LEADER):
                    raise NotPrimary("leadership was lost during the request") from error
                raise
