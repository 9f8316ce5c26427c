"""Message dispatch: check the term (thesis 3.3), then look up the handler by role and message type."""

from collections.abc import Callable

from trioetcd.raft import (
    applying,
    election,
    follower,
    forwarding,
    heartbeat,
    proposals,
    reads,
    replication,
    responses,
    transfer,
)
from trioetcd.raft.core import Core
from trioetcd.raft.events import EventKind
from trioetcd.raft.types import NO_NODE, Message, MessageType, StateType

type Handler = Callable[[Core, Message], None]


def ignore(_core: Core, _message: Message) -> None:
    """Ignore a message that is stale or intended for another role."""


_ANY_ROLE: dict[MessageType, Handler] = {
    MessageType.HUP: election.handle_hup,
    MessageType.VOTE: election.handle_vote,
    MessageType.PRE_VOTE: election.handle_vote,
    MessageType.STORAGE_APPEND: ignore,
    MessageType.STORAGE_APPEND_RESP: applying.handle_storage_append_response,
    MessageType.STORAGE_APPLY: ignore,
    MessageType.STORAGE_APPLY_RESP: applying.handle_storage_apply_response,
}

_LEADER: dict[MessageType, Handler] = _ANY_ROLE | {
    MessageType.BEAT: heartbeat.handle_beat,
    MessageType.PROP: proposals.handle_proposal,
    MessageType.APP: ignore,
    MessageType.APP_RESP: responses.handle_append_response,
    MessageType.VOTE_RESP: ignore,
    MessageType.SNAP: ignore,
    MessageType.HEARTBEAT: ignore,
    MessageType.HEARTBEAT_RESP: responses.handle_heartbeat_response,
    MessageType.UNREACHABLE: replication.handle_unreachable,
    MessageType.SNAP_STATUS: replication.handle_snapshot_status,
    MessageType.CHECK_QUORUM: heartbeat.handle_check_quorum,
    MessageType.TRANSFER_LEADER: transfer.handle_transfer_leader,
    MessageType.TIMEOUT_NOW: ignore,
    MessageType.READ_INDEX: reads.handle_read_index,
    MessageType.READ_INDEX_RESP: ignore,
    MessageType.PRE_VOTE_RESP: ignore,
    MessageType.FORGET_LEADER: ignore,
}

_CANDIDATE: dict[MessageType, Handler] = _ANY_ROLE | {
    MessageType.BEAT: ignore,
    MessageType.PROP: forwarding.drop_proposal,
    MessageType.APP: follower.handle_append,
    MessageType.APP_RESP: ignore,
    MessageType.VOTE_RESP: election.handle_vote_response,
    MessageType.SNAP: follower.handle_snapshot,
    MessageType.HEARTBEAT: follower.handle_heartbeat,
    MessageType.HEARTBEAT_RESP: ignore,
    MessageType.UNREACHABLE: ignore,
    MessageType.SNAP_STATUS: ignore,
    MessageType.CHECK_QUORUM: ignore,
    MessageType.TRANSFER_LEADER: ignore,
    MessageType.TIMEOUT_NOW: ignore,
    MessageType.READ_INDEX: ignore,
    MessageType.READ_INDEX_RESP: ignore,
    MessageType.PRE_VOTE_RESP: election.handle_vote_response,
    MessageType.FORGET_LEADER: ignore,
}

_FOLLOWER: dict[MessageType, Handler] = _CANDIDATE | {
    MessageType.PROP: forwarding.forward_proposal,
    MessageType.VOTE_RESP: ignore,
    MessageType.PRE_VOTE_RESP: ignore,
    MessageType.TRANSFER_LEADER: transfer.forward_transfer_leader,
    MessageType.TIMEOUT_NOW: transfer.handle_timeout_now,
    MessageType.READ_INDEX: reads.forward_read_index,
    MessageType.READ_INDEX_RESP: reads.handle_read_index_response,
    MessageType.FORGET_LEADER: transfer.handle_forget_leader,
}

HANDLERS: dict[StateType, dict[MessageType, Handler]] = {
    StateType.FOLLOWER: _FOLLOWER,
    StateType.CANDIDATE: _CANDIDATE,
    StateType.PRE_CANDIDATE: _CANDIDATE,
    StateType.LEADER: _LEADER,
}

_TICKS: dict[StateType, Callable[[Core], None]] = {
    StateType.FOLLOWER: election.tick_election,
    StateType.CANDIDATE: election.tick_election,
    StateType.PRE_CANDIDATE: election.tick_election,
    StateType.LEADER: heartbeat.tick_heartbeat,
}

_VOTE_REQUESTS = frozenset({MessageType.VOTE, MessageType.PRE_VOTE})
_FROM_LEADER = frozenset({MessageType.APP, MessageType.HEARTBEAT, MessageType.SNAP})
_NUDGED = frozenset({MessageType.APP, MessageType.HEARTBEAT})


def tick(core: Core) -> None:
    _TICKS[core.state](core)


def step(core: Core, message: Message) -> None:
    """Process one message. A message with term 0 is valid in any term."""
    if message.term and message.term != core.term:
        if message.term < core.term:
            _handle_earlier_term(core, message)
            return
        if not _enter_later_term(core, message):
            return
    HANDLERS[core.state][message.type](core, message)


def _enter_later_term(core: Core, message: Message) -> bool:
    """Adopt the message's higher term if appropriate. Return False if the message should be ignored."""
    kind = message.type
    if kind in _VOTE_REQUESTS and election.in_lease(core, message):
        election.explain_vote(core, EventKind.REFUSED_HAS_LEADER, message, core.lead)
        return False
    # Pre-vote requests and grants carry a future term that may never start.
    if kind != MessageType.PRE_VOTE and (kind != MessageType.PRE_VOTE_RESP or message.reject):
        if core.state is StateType.LEADER:
            cause = EventKind.TRANSFERRED if core.transferee == message.from_ else EventKind.DEPOSED
            core.explain(cause, core.term, message.from_)
        core.become_follower(message.term, message.from_ if kind in _FROM_LEADER else NO_NODE)
    return True


def _handle_earlier_term(core: Core, message: Message) -> None:
    """Ignore a message from an earlier term, except where that could prevent progress."""
    kind = message.type
    if kind in _VOTE_REQUESTS:
        election.explain_vote(core, EventKind.REFUSED_OLD_TERM, message)
    if kind in _NUDGED:
        # This member's term increased during a partition. A learner sends no vote requests, and the leader lease and
        # pre-vote keep a voter's from spreading that term, so it must send the term to the leader to rejoin.
        core.send(Message(MessageType.APP_RESP, to=message.from_))
    elif kind == MessageType.PRE_VOTE:
        # Otherwise, members that campaigned before pre-vote was enabled could deadlock with a higher term and a shorter
        # log.
        core.send(Message(MessageType.PRE_VOTE_RESP, to=message.from_, term=core.term, reject=True))
    elif kind == MessageType.STORAGE_APPEND_RESP:
        applying.handle_storage_append_response(core, message)
