"""Messages that request asynchronous saves and applies from two local threads (thesis 10.2.1).

    STORAGE_APPEND  to LOCAL_APPEND_THREAD   entries, hard state (term, vote, commit) and snapshot to save
    STORAGE_APPLY   to LOCAL_APPLY_THREAD    committed entries to apply

Each thread must process all its messages in order, delivering a message's `responses` when the work is done.
`Ready.must_sync` says whether a save needs an fsync. The threads are only addresses: in the server, `RaftDriver` gives
the first kind of work to `WalWriter`, and the second to the `Applier` task.

An append response carries the term to avoid an ABA problem. While entries A are being saved, a second leader can
replace them with B, and a third can restore A. When the first save completes, the log matches it, but the queued save
of B will still overwrite storage. A response therefore counts only in the term in which the save was requested.

Because responses can be ignored, every append requests one while any entries are unstable, even if it carries no
entries itself. A term change always saves a hard state, so a valid response eventually arrives.
"""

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

_APPEND, _APPEND_RESP = MessageType.STORAGE_APPEND, MessageType.STORAGE_APPEND_RESP
_APPLY, _APPLY_RESP = MessageType.STORAGE_APPLY, MessageType.STORAGE_APPLY_RESP


def append_request(
    core: Core, entries: Sequence[Entry], hard_state: HardState | None, snapshot: Snapshot | None
) -> Message:
    """Build the STORAGE_APPEND message. Its last response marks the unstable entries and snapshot, if any, as saved."""
    # The leader's own acknowledgement goes first, so that it can look up entries before they leave the unstable log.
    responses = tuple(core.messages_after_save)
    unsaved = core.log.unstable.entries
    if unsaved or snapshot is not None:
        saved = Message(_APPEND_RESP, to=core.id, from_=LOCAL_APPEND_THREAD, term=core.term, snapshot=snapshot)
        if unsaved:
            saved.log_term, saved.index, _, _ = unsaved[-1]
        responses += (saved,)
    request = Message(
        _APPEND, to=LOCAL_APPEND_THREAD, from_=core.id, entries=tuple(entries), snapshot=snapshot, responses=responses
    )
    if hard_state is not None:
        request.term, request.vote, request.commit = hard_state
    return request


def apply_request(core: Core, entries: Sequence[Entry]) -> Message:
    """Build the STORAGE_APPLY message for `entries`, including its response."""
    committed = tuple(entries)
    report = Message(_APPLY_RESP, to=core.id, from_=LOCAL_APPLY_THREAD, entries=committed)
    return Message(_APPLY, to=LOCAL_APPLY_THREAD, from_=core.id, entries=committed, responses=(report,))
