"""The replicated state of a standby: a cluster whose data changes only by replaying another cluster's history.

    activate (offline) --> CLAIM --> STAGE, APPLY, REPORT ... --> OPEN --> a normal cluster, permanently

There is one writer at a time. CLAIM starts a session, and requests of earlier sessions are refused from then on, even
if they were already in flight. Within a session requests are numbered, so a writer may resend one whose outcome it
does not know. `trioetcd.standby` contains the writers.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

import msgspec

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code
from trioetcd.api.proto_codec import decode, encode
from trioetcd.api.standby import Action, StandbyRequest, StandbyResponse
from trioetcd.storage.changes import Diverged, State, apply_changes, decode_changes, revision_of
from trioetcd.storage.component import Component
from trioetcd.storage.engine import Reader
from trioetcd.storage.internal_ops import StandbyUpdated
from trioetcd.storage.mvcc.records import decode_record
from trioetcd.storage.schema import META_STANDBY, META_STANDBY_CHUNKS, id_key, prefix_end
from trioetcd.storage.writes import PendingWrites

READ_ONLY: Final = (
    Code.UNAVAILABLE,
    "etcdserver: this cluster is a standby; it serves only serializable reads and watches until it is promoted",
)
NOT_STANDBY: Final = (Code.FAILED_PRECONDITION, "etcdserver: this cluster is not a standby")
SUPERSEDED: Final = (Code.ABORTED, "etcdserver: another process has taken over the standby")

BUMP_MAX: Final = 1 << 40
_STAGED_BYTES_MAX: Final = 1 << 30


class Standby(Component):
    def __init__(self, *, engine: Reader, writes: PendingWrites) -> None:
        self._writes = writes
        self._chunks = [chunk for _, chunk in engine.range(META_STANDBY_CHUNKS, prefix_end(META_STANDBY_CHUNKS))]
        self.status: StandbyResponse = decode(StandbyResponse, engine.get(META_STANDBY) or b"")
        self.active = self.status.active  # copied, because every request checks it
        self.changes = {}

    def activate(self, state: State) -> None:
        """Turn freshly restored data into a standby."""
        number = state.store.revision
        last = revision_of(number, (decode_record(raw) for _, raw in state.store.records(number, number)))
        self.status = StandbyResponse(active=True, source_revision=number, checksum=last.checksum)
        self._store()

    def update(self, op: StandbyUpdated, state: State, skip_revisions: Callable[[int], None]) -> StandbyResponse:
        status, request = self.status, op.request or StandbyRequest()
        if not self.active:
            raise ApiError(*NOT_STANDBY)
        if request.action == Action.CLAIM:
            status.session, status.sequence = status.session + 1, 0
            self._take_chunks()
        elif request.session != status.session:
            raise ApiError(*SUPERSEDED)
        elif request.action == Action.OPEN:
            self._open(request, state, skip_revisions)
        elif request.sequence > status.sequence:
            self._continue_session(request, state)
        status.membership = op.membership
        self._store()
        return replace(status, header=m.ResponseHeader(revision=state.store.revision))

    def _continue_session(self, request: StandbyRequest, state: State) -> None:
        status = self.status
        if request.sequence != status.sequence + 1:
            raise ApiError(Code.INVALID_ARGUMENT, f"etcdserver: expected standby request {status.sequence + 1}")
        if request.action == Action.STAGE:
            if sum(map(len, self._chunks)) >= _STAGED_BYTES_MAX:
                raise ApiError(Code.INVALID_ARGUMENT, "etcdserver: a replicated revision may not exceed 1 GiB")
            self._writes.put(id_key(META_STANDBY_CHUNKS, len(self._chunks)), request.data)
            self._chunks.append(request.data)
        elif request.action == Action.APPLY:
            self._apply(self._take_chunks() + request.data, state)
        else:
            status.error = request.error
            status.verified_revision = max(status.verified_revision, request.revision)
        status.sequence = request.sequence

    def _apply(self, data: bytes, state: State) -> None:
        status, before = self.status, state.store.revision
        try:
            changes = decode_changes(data)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise ApiError(Code.INVALID_ARGUMENT, f"etcdserver: invalid standby changes: {error}") from error
        try:
            apply_changes(state, changes)
        except Diverged as error:
            raise ApiError(Code.DATA_LOSS, str(error)) from error
        finally:
            if applied := state.store.revision - before:
                status.checksum = changes.revisions[applied - 1].checksum
                self._store()
        status.source_id = status.source_id or changes.source_id
        status.source_revision = max(status.source_revision, changes.source_revision)
        status.synced_ms = changes.synced_ms or status.synced_ms

    def _open(self, request: StandbyRequest, state: State, skip_revisions: Callable[[int], None]) -> None:
        if request.revision != state.store.revision:
            raise ApiError(Code.INVALID_ARGUMENT, f"etcdserver: the standby is at revision {state.store.revision}")
        if not 0 <= request.bump <= BUMP_MAX:
            raise ApiError(Code.INVALID_ARGUMENT, f"etcdserver: the revision bump must be between 0 and {BUMP_MAX}")
        self._take_chunks()
        self.status.active, self.status.promoted_revision = False, request.revision
        if request.bump:
            skip_revisions(request.bump)

    def _take_chunks(self) -> bytes:
        chunks, self._chunks = self._chunks, []
        for number in range(len(chunks)):
            self._writes.delete(id_key(META_STANDBY_CHUNKS, number))
        return b"".join(chunks)

    def _store(self) -> None:
        self.active = self.status.active
        self._writes.put(META_STANDBY, encode(self.status))

    def digest_items(self) -> list[object]:
        return [encode(self.status), len(self._chunks)] if self.active else []
