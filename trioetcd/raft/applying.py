"""Updates the core after entries or a snapshot were saved or applied."""

from __future__ import annotations

from collections.abc import Sequence

from trioetcd.raft import proposals
from trioetcd.raft.core import Core
from trioetcd.raft.types import Entry, EntryType, Message, StateType

_LEAVE_JOINT = Entry(0, 0, EntryType.CONF_CHANGE_V2)
"""The entry that leaves a joint configuration. It has no payload, so the size limit never rejects it."""


def entries_applied(core: Core, entries: Sequence[Entry]) -> None:
    applied_to(core, entries[-1].index)
    proposals.note_applied(core, entries)


def applied_to(core: Core, index: int) -> None:
    """Advance the applied index. A leader also proposes leaving a joint configuration when due (tests only)."""
    log = core.log
    if log.unstable.snapshot is not None:
        log.unstable.stable_snapshot_to(index)
    log.applied_to(max(index, log.applied))
    if (
        core.tracker.configuration.auto_leave
        and core.state is StateType.LEADER
        and log.applied >= core.pending_conf_index
    ):
        # The proposal is dropped during a leadership transfer. The leader retries after its next applied entry.
        proposals.try_append(core, [_LEAVE_JOINT])


def saved(core: Core, *, term: int, last_index: int, last_term: int) -> None:
    """Mark entries up to `last_index` (0 for none) as durable, following a save that was requested in `term`.

    Saves from earlier terms are ignored because the entries may since have been replaced; see `storage_messages`.
    """
    if last_index and term == core.term:
        core.log.unstable.stable_to(last_index, last_term)


def handle_storage_append_response(core: Core, message: Message) -> None:
    """Record a completed save. A snapshot contains only committed entries, so it is valid in any term."""
    saved(core, term=message.term, last_index=message.index, last_term=message.log_term)
    if message.snapshot is not None:
        applied_to(core, message.snapshot.metadata.index)


def handle_storage_apply_response(core: Core, message: Message) -> None:
    if message.entries:
        entries_applied(core, message.entries)
