"""Messages that request asynchronous saves and applies from two local threads (thesis 10.2.1).

    STORAGE_APPEND  to LOCAL_APPEND_THREAD   entries, hard state (term, vote, commit) and snapshot to save
    STORAGE_APPLY   to LOCAL_APPLY_THREAD    committed entries to apply

Each thread must process all its messages in order, delivering a message's `responses` when the work is done. A
STORAGE_APPEND without responses needs no fsync.

An append response carries the term to avoid an ABA problem. While entries A are being saved, a second leader can
replace them with B, and a third can restore A. When the first save completes, the log matches it, but the queued save
of B will still overwrite storage. A response therefore counts only in the term in which the save was requested.

Because responses can be ignored, every append requests one while any entries are unstable, even if it carries no
entries itself. A term change always saves a hard state, so a valid response eventually arrives.
"""

from __future__ import annotations

from collections.abc import Sequence

from trioetcd.raft.core import Core
from trioetcd.raft.types import (
    LOCAL_APPEND_THREAD,
    LOCAL_APPLY_THREAD,
    Entry,
    HardState,
    Message,
    MessageType,
    Snapshot,
)


def append_response(core: Core, snapshot: Snapshot | None) -> Message | None:
    """Build the response that marks the current unstable entries and snapshot as saved, or None if there are none."""
    unsaved = core.log.unstable.entries
    if not unsaved and snapshot is None:
        return None
    response = Message(
        MessageType.STORAGE_APPEND_RESP, to=core.id, from_=LOCAL_APPEND_THREAD, term=core.term, snapshot=snapshot
    )
    if unsaved:
        response.index, response.log_term = unsaved[-1].index, unsaved[-1].term
    return response


def append_request(
    core: Core,
    entries: Sequence[Entry],
    hard_state: HardState | None,
    snapshot: Snapshot | None,
) -> Message | None:
    """Build the STORAGE_APPEND message, or return None if there is nothing to save and no response is waiting."""
    if not entries and hard_state is None and snapshot is None and not core.messages_after_save:
        return None
    saved = hard_state or HardState()
    # The leader's own acknowledgement goes first, so that it can look up entries before they leave the unstable log.
    responses = list(core.messages_after_save)
    report = append_response(core, snapshot)
    if report is not None:
        responses.append(report)
    return Message(
        MessageType.STORAGE_APPEND,
        to=LOCAL_APPEND_THREAD,
        from_=core.id,
        term=saved.term,
        vote=saved.vote,
        commit=saved.commit,
        entries=tuple(entries),
        snapshot=snapshot,
        responses=tuple(responses),
    )


def apply_request(core: Core, entries: Sequence[Entry]) -> Message:
    """Build the STORAGE_APPLY message for `entries`, including its response."""
    committed = tuple(entries)
    report = Message(MessageType.STORAGE_APPLY_RESP, to=core.id, from_=LOCAL_APPLY_THREAD, entries=committed)
    return Message(
        MessageType.STORAGE_APPLY, to=LOCAL_APPLY_THREAD, from_=core.id, entries=committed, responses=(report,)
    )
