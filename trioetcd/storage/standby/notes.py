"""The part of a standby's replicated state that earlier releases ignore.

It holds the typed state, and what the standby knows of its source: the history (`history.py`) and the members. A member
of an earlier release applies the same log without it, so the notes are stored apart from the status, are not hashed,
and never affect the result of a request.

Such a release also leaves outdated notes behind. So they are stored with the session number, and expire when it applies
a CLAIM or a DEMOTE, after which the source may be another cluster. The state is also stored with the text of the error,
and expires when that changes.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Final, NamedTuple

from trioetcd.api import messages as m
from trioetcd.api.proto_codec import ProtoError, decode, encode
from trioetcd.api.standby import Phase, Roster, StandbyRequest, StandbyResponse, StandbyState
from trioetcd.storage.members import Member
from trioetcd.storage.standby.legacy import read_error
from trioetcd.storage.standby.states import State

_REPORT_MARK: Final = b"\xc1"
"""Not valid msgpack, so 0.5.0 does not take the data of a report for a history."""
_REPORTED: Final = frozenset(Phase) - {Phase.NORMAL, Phase.INSTALLING, Phase.PROMOTED}


class Notes(NamedTuple):
    state: State
    """The state as last reported. `state_of` adds the phases that the status defines."""
    history: bytes = b""
    roster: Roster | None = None

    @classmethod
    def given(cls, status: StandbyResponse) -> Notes:
        return cls(_reported_state(status.state, status.error), status.source_history, status.source_roster)

    @classmethod
    def load(cls, record: bytes, status: StandbyResponse) -> Notes:
        stored = decode(StandbyResponse, record)
        if stored.session != status.session:
            return cls(read_error(status.error))
        state = stored.state if stored.error == status.error else None
        return cls.given(replace(stored, error=status.error, state=state))

    def record(self, status: StandbyResponse) -> bytes:
        stored = StandbyResponse(session=status.session, error=status.error, state=self.state.as_message())
        return encode(replace(stored, source_history=self.history, source_roster=self.roster))

    def after_report(self, request: StandbyRequest) -> Notes:
        """Earlier replicators report only the error, and so does a report that carries a history."""
        given = StandbyResponse()
        if request.data.startswith(_REPORT_MARK):
            with suppress(ProtoError):  # earlier releases would not reject the request either
                given = decode(StandbyResponse, request.data[len(_REPORT_MARK) :])
        is_unchanged = given.state is None and request.error == self.state.message
        state = self.state if is_unchanged else _reported_state(given.state, request.error)
        return self._replace(state=state, roster=given.source_roster or self.roster)


def encode_report(state: State, roster: Roster | None) -> bytes:
    return _REPORT_MARK + encode(StandbyResponse(state=state.as_message(), source_roster=roster))


def _reported_state(state: StandbyState | None, error: str) -> State:
    """Return the state in a request or a response. Earlier releases send only the error."""
    if state is None or state.phase not in _REPORTED:
        return read_error(error)
    return State(Phase(state.phase), state.detail, state.is_overtaken)


def state_of(status: StandbyResponse) -> State:
    """Return the state of the cluster that sent this status."""
    if not status.active:
        return State(Phase.PROMOTED if status.promoted_revision else Phase.NORMAL)
    state = _reported_state(status.state, status.error)
    return State(Phase.INSTALLING, status.install_failure, state.is_overtaken) if status.is_installing else state


def roster_of(members: Iterable[Member], removed_ids: Iterable[int]) -> Roster:
    return Roster(
        [m.Member(one.id, one.name, clientURLs=list(one.client_urls), isLearner=one.is_learner) for one in members],
        [m.Member(one) for one in sorted(removed_ids)],
    )
