"""The core's output and the order in which it must be processed (thesis 3.8, 10.2.1)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from trioetcd.raft.events import ElectionEvent
from trioetcd.raft.types import Entry, HardState, Message, ReadState, Snapshot, SoftState


class Ready(NamedTuple):
    """A batch of work for the caller.

    With synchronous storage, follow these steps and then call `RawNode.advance`:

    1. Send `messages_now`. This may overlap with step 2.
    2. Save `snapshot` (replacing the log), `entries` (replacing any overlapping suffix) and `hard_state`.
       An fsync is required only if `must_sync` is set or there is a snapshot.
    3. Send `messages_after_save`.
    4. Apply `snapshot`, then `committed_entries`, and deliver `read_states` to waiting readers.

    With asynchronous storage, `messages_now` holds all messages. Those addressed to `LOCAL_APPEND_THREAD` and
    `LOCAL_APPLY_THREAD` carry the work of steps 2 and 4 and the responses to deliver afterward. `entries`,
    `hard_state`, `snapshot` and `committed_entries` are then informational. Hold a VOTE until the accompanying
    STORAGE_APPEND is durable. Otherwise a candidate that crashes could win the same term twice and append different
    entries at the same index.
    """

    soft_state: SoftState | None
    """The leader and this member's role, if either changed. Not persisted."""
    hard_state: HardState | None
    """Term, vote and commit index, if any of them changed."""
    read_states: Sequence[ReadState]
    """Results of `read_index`. Each read may be served once its index has been applied locally."""
    entries: Sequence[Entry]
    """Entries to append to stable storage."""
    snapshot: Snapshot | None
    """A snapshot that replaces the stored log and the state machine."""
    committed_entries: Sequence[Entry]
    """Entries to apply. They are already saved or are included in `entries`."""
    messages_now: Sequence[Message]
    messages_after_save: Sequence[Message]
    must_sync: bool
    """Whether to fsync before sending `messages_after_save`. Set for new entries, a new term or a vote."""
    events: Sequence[ElectionEvent]
    """Decisions about elections, for the log. They are not work, so they wait for a Ready that has some."""

    @property
    def messages(self) -> list[Message]:
        """All messages, in sending order."""
        return [*self.messages_now, *self.messages_after_save]
