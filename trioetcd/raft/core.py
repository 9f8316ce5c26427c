"""A member's Raft state and the operations shared by all message handlers.

    module          responsibility                                          thesis
    election        campaigning, voting, pre-vote                           3.4, 3.6.1, 4.2.3, 9.6
    replication     sending appends, committing                             3.5, 3.6.2, 10.2.1
    responses       the leader's handling of acknowledgements               3.5, 3.7
    follower        receiving appends, heartbeats and snapshots             3.5, 5
    heartbeat       sending heartbeats, check-quorum                        3.4, 6.2
    reads           ReadIndex                                               6.4
    transfer        leadership transfer, forgetting a leader                3.10
    proposals       appending proposals                                     3.2
    forwarding      forwarding proposals to the leader                      6.2
    membership      applying a configuration change                         4
    applying        tracking saved and applied entries                      3.2, 4.3
    step            term checks and message dispatch                        3.3

Handlers are functions that mutate a `Core` and queue messages on it. They use no clock or disk, and take all randomness
from the injected `Randomness`.
"""

from trioetcd.raft.config import Config
from trioetcd.raft.errors import RaftInvariantError
from trioetcd.raft.events import ElectionEvent, EventKind
from trioetcd.raft.log import RaftLog
from trioetcd.raft.read_only import ReadQueue
from trioetcd.raft.tracker import Tracker
from trioetcd.raft.types import APP_RESP, NO_NODE, HardState, Message, MessageType, ReadState, SoftState, StateType
from trioetcd.util.tuples import new_tuple

_VOTING = frozenset({MessageType.VOTE, MessageType.VOTE_RESP, MessageType.PRE_VOTE, MessageType.PRE_VOTE_RESP})
_TERMLESS = frozenset({MessageType.PROP, MessageType.READ_INDEX})  # valid in any term; but see `forwarding`
_AFTER_SAVE = frozenset({MessageType.APP_RESP, MessageType.VOTE_RESP, MessageType.PRE_VOTE_RESP})


class Core:
    """The Raft state of one member. Where a field's comment names a module, that module owns the field."""

    def __init__(self, config: Config) -> None:
        self.config = config
        self.id = config.id
        self.term = 0  # the latest term that this member has seen; never decreases
        self.vote = NO_NODE  # the candidate that it voted for in this term
        self.lead = NO_NODE  # the leader of this term, if known
        self.state = StateType.FOLLOWER
        self.log = RaftLog(storage=config.storage, max_applying_size_bytes=config.applying_size_bytes_max)
        self.tracker = Tracker(
            inflight_messages_max=config.max_inflight_msgs, inflight_bytes_max=config.max_inflight_bytes
        )

        self.messages: list[Message] = []  # outgoing messages that do not depend on unsaved state
        self.messages_after_save: list[Message] = []  # votes and acknowledgements, some of them to this member
        self.read_states: list[ReadState] = []  # reads: confirmed since the last Ready
        self.events: tuple[ElectionEvent, ...] = ()  # decisions to explain, since the last Ready

        self.election_elapsed = 0  # ticks since the last leader contact, or the last quorum check if leader
        self.heartbeat_elapsed = 0  # ticks since the leader last sent heartbeats
        self.election_timeout = 0  # randomized in [election_tick, 2 * election_tick)

        self.transferee = NO_NODE  # transfer: target of the current leadership transfer
        self.pending_conf_index = 0  # proposals: upper bound on the index of any unapplied configuration change
        self.uncommitted_size = 0  # proposals: payload that this leader appended and has not applied, an estimate
        self.next_forward = config.first_forward_number  # forwarding: the next proposal's number; 0 if not numbered
        self.last_forwards: dict[int, int] = {}  # forwarding: the number that this leader last appended, by sender
        self.read_queue = ReadQueue()  # reads: waiting for a quorum's confirmation
        self.reads_before_commit: list[Message] = []  # reads: waiting for the first commit of the term
        self.read_quorum: dict[int, bool] = {}  # reads: members that confirmed this term's latest read

    # -- sending ------------------------------------------------------------------------------------------------

    def send(self, message: Message) -> None:
        """Queue a message, filling in the sender and term.

        Votes are held until the current state is durable (thesis 3.8). So are rejections of votes and appends, which
        may depend on unsaved state. A candidate also sends its vote to itself, so it counts only once it is durable.
        """
        kind = message.type
        if message.from_ == NO_NODE:
            message.from_ = self.id
        if kind in _VOTING:
            if message.term == 0:
                raise RaftInvariantError(f"{kind.name} to {message.to} has no term (own term {self.term})")
        elif message.term != 0:
            raise RaftInvariantError(f"{kind.name} to {message.to} has term {message.term} already (own {self.term})")
        elif kind not in _TERMLESS:
            message.term = self.term
        if kind in _AFTER_SAVE:
            self.messages_after_save.append(message)
        elif message.to == self.id:
            raise RaftInvariantError(f"{kind.name} is addressed to its sender {self.id}")
        else:
            self.messages.append(message)

    def acknowledge_append(self, to: int, index: int) -> None:
        """Queue the response that this member's log matches the leader's up to `index`, to follow the next save.

        A leader also sends it to itself, so its own copy counts only once it is durable (thesis 10.2.1).
        """
        self.messages_after_save.append(Message(APP_RESP, to=to, from_=self.id, term=self.term, index=index))

    def explain(self, kind: EventKind, term: int, *members: int, is_pre_vote: bool = False) -> None:
        """Record a decision about an election for the next Ready."""
        self.events += (ElectionEvent(kind, term, members, is_pre_vote),)

    # -- terms and roles ----------------------------------------------------------------------------------------

    def reset(self, term: int) -> None:
        """Reset per-role state on a role change. The vote is cleared only if the term changes."""
        if self.term != term:
            self.term = term
            self.vote = NO_NODE
        self.lead = NO_NODE
        self.election_elapsed = 0
        self.heartbeat_elapsed = 0
        self.reset_election_timeout()
        self.transferee = NO_NODE
        self.tracker.votes = {}
        self.tracker.reset_progress(self.log.last_index() + 1)
        own = self.tracker.progress.get(self.id)
        if own is not None:
            own.match = self.log.last_index()
        self.pending_conf_index = 0
        self.uncommitted_size = 0
        self.last_forwards = {}
        self.read_queue = ReadQueue()
        self.reads_before_commit = []
        self.read_quorum = {}

    def reset_election_timeout(self) -> None:
        """Pick a new random election timeout, which makes split votes unlikely (thesis 3.4)."""
        tick = self.config.election_tick
        self.election_timeout = tick + self.config.random.randrange(tick)

    def become_follower(self, term: int, lead: int) -> None:
        """Become a follower in `term`. `lead` is `NO_NODE` if the leader is unknown."""
        self.reset(term)
        self.lead = lead
        self.state = StateType.FOLLOWER

    # -- queries ------------------------------------------------------------------------------------------------

    def soft_state(self) -> SoftState:
        return SoftState(self.lead, self.state)

    def hard_state(self) -> HardState:
        return new_tuple(HardState, (self.term, self.vote, self.log.committed))

    def promotable(self) -> bool:
        """Return whether this member may campaign: it must be a voter with no pending snapshot."""
        own = self.tracker.progress.get(self.id)
        return own is not None and not own.is_learner and self.log.unstable.snapshot is None

    def load(self, hard_state: HardState) -> None:
        """Restore the saved hard state.

        The commit index is saved without fsync, so it may be lower than the snapshot index. The snapshot index takes
        precedence in that case.
        """
        if hard_state.commit > self.log.last_index():
            raise RaftInvariantError(
                f"the saved commit index {hard_state.commit} exceeds the last index {self.log.last_index()}: "
                f"the log lost entries that were saved"
            )
        self.log.commit_to(hard_state.commit)
        self.term = hard_state.term
        self.vote = hard_state.vote
