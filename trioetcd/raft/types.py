"""The core's input and output types: entries, messages, states and configurations.

They are plain values, so the WAL and the peer transport can handle them without depending on the algorithm. Names and
numbers follow etcd's `raftpb`.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final, NamedTuple

import msgspec

NO_NODE: Final = 0
"""The placeholder member ID for "no leader" and "no vote"."""

LOCAL_APPEND_THREAD: Final = 2**64 - 1
"""The local thread that appends to the log: the target of STORAGE_APPEND when storage writes are asynchronous."""

LOCAL_APPLY_THREAD: Final = 2**64 - 2
"""The local thread that applies committed entries: the target of STORAGE_APPLY when writes are asynchronous."""

NO_LIMIT: Final = 2**64 - 1
"""A size limit that means unlimited."""


make: Final = tuple.__new__
"""A fast named tuple constructor for hot paths. All fields are required: `make(HardState, (1, 2, 3))`."""


class EntryType(IntEnum):
    """The kind of an entry's data: a state machine's command, or a change of the configuration."""

    NORMAL = 0
    CONF_CHANGE = 1
    CONF_CHANGE_V2 = 2


NORMAL: Final = EntryType.NORMAL
"""An alias for hot paths: a module global is much faster to look up than an enum member."""


class Entry(NamedTuple):
    """One slot of the replicated log (thesis 3.5). `data` is opaque to the core unless `type` says otherwise."""

    term: int
    index: int  # type: ignore[assignment]  # hides tuple.index, which has no use here
    type: EntryType = EntryType.NORMAL
    data: bytes = b""


class HardState(NamedTuple):
    """State that must be durable before any message that depends on it is sent (thesis figure 3.1)."""

    term: int = 0
    vote: int = NO_NODE
    commit: int = 0


class StateType(IntEnum):
    """The role of a member within its term."""

    FOLLOWER = 0
    CANDIDATE = 1
    LEADER = 2
    PRE_CANDIDATE = 3


FOLLOWER: Final = StateType.FOLLOWER
LEADER: Final = StateType.LEADER
"""Aliases that avoid enum lookups on hot paths."""


class SoftState(NamedTuple):
    """The current leader and this member's role. Not persisted."""

    lead: int
    state: StateType


class ConfState(NamedTuple):
    """A configuration as stored in a snapshot. Only a joint configuration has outgoing voters (thesis 4.3)."""

    voters: tuple[int, ...] = ()
    learners: tuple[int, ...] = ()
    voters_outgoing: tuple[int, ...] = ()
    learners_next: tuple[int, ...] = ()
    auto_leave: bool = False


class SnapshotMetadata(NamedTuple):
    """The last entry that a snapshot covers, and the configuration at that entry."""

    conf_state: ConfState = ConfState()
    index: int = 0  # type: ignore[assignment]  # hides tuple.index, which has no use here
    term: int = 0


class Snapshot(NamedTuple):
    """A state that replaces the log up to `metadata.index`. An empty one has index 0."""

    metadata: SnapshotMetadata = SnapshotMetadata()
    data: bytes = b""

    @property
    def is_empty(self) -> bool:
        return self.metadata.index == 0


class MessageType(IntEnum):
    """All message types, including local ones. The values match `raftpb.MessageType`."""

    HUP = 0
    BEAT = 1
    PROP = 2
    APP = 3
    APP_RESP = 4
    VOTE = 5
    VOTE_RESP = 6
    SNAP = 7
    HEARTBEAT = 8
    HEARTBEAT_RESP = 9
    UNREACHABLE = 10
    SNAP_STATUS = 11
    CHECK_QUORUM = 12
    TRANSFER_LEADER = 13
    TIMEOUT_NOW = 14
    READ_INDEX = 15
    READ_INDEX_RESP = 16
    PRE_VOTE = 17
    PRE_VOTE_RESP = 18
    STORAGE_APPEND = 19
    STORAGE_APPEND_RESP = 20
    STORAGE_APPLY = 21
    STORAGE_APPLY_RESP = 22
    FORGET_LEADER = 23


APP: Final = MessageType.APP
APP_RESP: Final = MessageType.APP_RESP
SNAP: Final = MessageType.SNAP
HEARTBEAT: Final = MessageType.HEARTBEAT
HEARTBEAT_RESP: Final = MessageType.HEARTBEAT_RESP
READ_INDEX: Final = MessageType.READ_INDEX
"""Aliases that avoid enum lookups on hot paths."""


LOCAL_MESSAGES: Final = frozenset(
    {
        MessageType.HUP,
        MessageType.BEAT,
        MessageType.UNREACHABLE,
        MessageType.SNAP_STATUS,
        MessageType.CHECK_QUORUM,
        MessageType.STORAGE_APPEND,
        MessageType.STORAGE_APPEND_RESP,
        MessageType.STORAGE_APPLY,
        MessageType.STORAGE_APPLY_RESP,
    }
)
"""Messages that a core accepts only from its own member."""


class Message(msgspec.Struct):
    """A message between members, or between the core and its local storage threads.

    `context` carries a ReadIndex request ID or the campaign type. `responses` is used only in messages to the storage
    threads, which deliver them when the work is done. `may_wait` is a local hint that the message is not urgent and is
    superseded by a later message with the same type, term and recipient.

    A write creates about twenty messages, and a `Struct` is constructed several times faster than a dataclass. The
    fields up to `snapshot` are in the order of the wire format (`peer/framing.py`).
    """

    type: MessageType
    to: int = NO_NODE
    from_: int = NO_NODE
    term: int = 0
    log_term: int = 0
    index: int = 0
    commit: int = 0
    vote: int = NO_NODE
    reject: bool = False
    reject_hint: int = 0
    context: bytes = b""
    entries: tuple[Entry, ...] = ()
    snapshot: Snapshot | None = None
    responses: tuple[Message, ...] = ()
    may_wait: bool = False


class ConfChangeType(IntEnum):
    """The effect of a single configuration change on one member."""

    ADD_NODE = 0
    REMOVE_NODE = 1
    UPDATE_NODE = 2
    ADD_LEARNER_NODE = 3


class ConfChangeTransition(IntEnum):
    """The way a joint configuration is entered and left (thesis 4.3)."""

    AUTO = 0
    JOINT_IMPLICIT = 1
    JOINT_EXPLICIT = 2


class ConfChangeSingle(NamedTuple):
    """One step of a configuration change."""

    type: ConfChangeType
    node_id: int


class ConfChange(NamedTuple):
    """A single-step configuration change. `id` and `context` are opaque to the core."""

    type: ConfChangeType
    node_id: int
    context: bytes = b""
    id: int = 0


class ConfChangeV2(NamedTuple):
    """A configuration change with any number of steps. Multiple steps use joint consensus."""

    changes: tuple[ConfChangeSingle, ...] = ()
    transition: ConfChangeTransition = ConfChangeTransition.AUTO
    context: bytes = b""


class ReadState(NamedTuple):
    """The result of a ReadIndex request: a read is linearizable once `index` is applied locally (thesis 6.4)."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which has no use here
    request_context: bytes
