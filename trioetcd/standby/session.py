"""The client side of the Standby RPC: exclusive, exactly-once writes to a standby cluster."""

from __future__ import annotations

from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.api.standby import Action, StandbyRequest, StandbyResponse
from trioetcd.client import Client, EtcdError
from trioetcd.standby.replicator import Replicator
from trioetcd.standby.snapshots import Position
from trioetcd.standby.source import Runtime, Source, call, is_permanent
from trioetcd.storage.changes import Changes, Diverged, encode_changes
from trioetcd.storage.standby import NOT_STANDBY

CHUNK_BYTES: Final = 1 << 20
_RETRY_SECONDS: Final = 15.0
_FIRST_TIMEOUT_SECONDS: Final = 2.0


class NotStandby(Exception):
    """The cluster was never a standby, or it has been promoted."""


async def read_status(standby: Client) -> StandbyResponse:
    return await _send(standby, StandbyRequest(Action.STATUS))


def header_of(status: StandbyResponse) -> m.ResponseHeader:
    return status.header or m.ResponseHeader()


class StandbySession:
    """Exclusive write access to a standby. Methods raise `EtcdError` with code ABORTED after another claim."""

    def __init__(self, standby: Client, status: StandbyResponse) -> None:
        self.standby = standby
        self.status = status
        self._lock = trio.Lock()
        self._unconfirmed: StandbyRequest | None = None

    @classmethod
    async def claim(cls, standby: Client) -> StandbySession:
        """Start a session. Once this returns, no request of an earlier session can take effect."""
        return cls(standby, await _send(standby, StandbyRequest(Action.CLAIM)))

    async def replicator(self, source: Client, runtime: Runtime) -> Replicator:
        status, auth = self.status, await call(self.standby, m.AuthStatusRequest())
        position = Position(header_of(status).revision, status.checksum, (auth.authRevision, auth.enabled))
        return Replicator(
            source=Source(source, runtime, status.source_id), write=self.write, position=position, runtime=runtime
        )

    async def write(self, changes: Changes) -> None:
        """Apply a batch. If this fails or is cancelled, the session must not write further batches."""
        data = encode_changes(changes)
        *staged, last = range(0, len(data), CHUNK_BYTES)
        for start in staged:
            await self._send_next(StandbyRequest(Action.STAGE, data=data[start : start + CHUNK_BYTES]))
        deletions = sum(revision.deletions for revision in changes.revisions)
        await self._send_next(StandbyRequest(Action.APPLY, data=data[last:], deletions=deletions))

    async def report(self, *, verified_revision: int = 0, error: str = "") -> None:
        await self._send_next(StandbyRequest(Action.REPORT, revision=verified_revision, error=error))

    async def open(self, revision: int, *, bump: int = 0) -> None:
        """Enable writes. If this raises `EtcdError`, the request may still take effect until the next claim."""
        try:
            await _send(self.standby, StandbyRequest(Action.OPEN, self.status.session, revision=revision, bump=bump))
        except NotStandby:
            if (await read_status(self.standby)).session != self.status.session:
                raise
            # The session is still ours, so an attempt whose response was lost has opened the standby.

    async def _send_next(self, request: StandbyRequest) -> None:
        async with self._lock:
            if self._unconfirmed is not None:  # its sequence number may or may not be used up
                self.status = await _send(self.standby, self._unconfirmed)
            request.session, request.sequence = self.status.session, self.status.sequence + 1
            self._unconfirmed = request
            self.status = await _send(self.standby, request)
            self._unconfirmed = None


async def _send(standby: Client, request: StandbyRequest) -> StandbyResponse:
    """Send a request, and resend it while the standby elects a leader."""
    deadline, seconds = trio.current_time() + _RETRY_SECONDS, _FIRST_TIMEOUT_SECONDS
    while True:
        try:
            response: StandbyResponse = await call(standby, request, seconds)
            return response
        except EtcdError as error:
            if (error.code, error.message) == NOT_STANDBY:
                raise NotStandby("the cluster is not a standby, or it has already been promoted") from error
            if error.code is Code.DATA_LOSS:
                raise Diverged(error.message) from error
            if error.code is Code.ABORTED or is_permanent(error) or trio.current_time() >= deadline:
                raise
        seconds = min(2 * seconds, _RETRY_SECONDS)
        await trio.sleep(0.1)
