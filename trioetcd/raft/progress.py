"""The leader's replication state for one follower (thesis 3.5, 10.2.2).

The leader divides its own log by what it knows about the follower:

                            match                next
                                v                v
    |  saved by the follower    |  in flight     |  not sent yet  |

A new leader knows nothing, so it starts with `match` at 0, and guesses that `next` is just past the end of its log.
While it probes, the entries between the two are not in flight, but unknown.

    PROBE      the match point is unknown: send one append, then wait for an append or heartbeat response
    REPLICATE  the match point is known: pipeline appends up to the window limit
    SNAPSHOT   the required entries are compacted: send no appends while a snapshot is in flight

                 +-------+ ------- append accepted --------> +-----------+
    new leader ->| PROBE |                                   | REPLICATE |
                 +-------+ <-- rejected, or unreachable ---- +-----------+
                   |   ^                                        ^     |
         `next` is |   | transfer ended       follower has      |     | `next` is
         compacted |   |                      acknowledged it   |     | compacted
                   |   +------------ +----------+ --------------+     |
                   +---------------> | SNAPSHOT | <-------------------+
                                     +----------+
"""

from copy import copy
from enum import IntEnum

from trioetcd.raft.errors import RaftInvariantError
from trioetcd.raft.inflights import Inflights


class ProgressState(IntEnum):
    PROBE = 0
    REPLICATE = 1
    SNAPSHOT = 2


PROBE, REPLICATE, SNAPSHOT = ProgressState
"""Aliases that avoid enum lookups on hot paths."""


class Progress:
    """A follower's replication progress. Only the leader's handlers modify it."""

    __slots__ = (
        "beat_sent",
        "inflights",
        "is_learner",
        "match",
        "next",
        "pending_snapshot",
        "probe_sent",
        "recent_active",
        "sent_commit",
        "state",
        "wants_commit",
    )

    def __init__(self, *, next_index: int, inflights: Inflights, is_learner: bool, recent_active: bool = False) -> None:
        self.match = 0  # 0 <= match < next: the follower's log is known to match up to here
        self.next = next_index  # entries in (match, next) are in flight
        self.sent_commit = 0  # the highest commit index sent that the follower could have used
        self.state = ProgressState.PROBE
        self.pending_snapshot = 0  # index of the snapshot in flight; 0 unless SNAPSHOT
        self.recent_active = recent_active  # heard from since the last quorum check; always true of the leader
        self.probe_sent = False  # pauses appends until the next append or heartbeat response
        self.wants_commit = False  # do not delay commit notices: the follower forwards proposals or missed a notice
        self.beat_sent = False  # a periodic heartbeat was sent since the last heartbeat response
        self.inflights = inflights
        self.is_learner = is_learner

    def clone(self) -> Progress:
        """Return a shallow copy that shares the in-flight window."""
        return copy(self)

    def _enter(self, state: ProgressState) -> None:
        self.probe_sent = False
        self.pending_snapshot = 0
        self.state = state
        self.inflights.clear()

    def become_probe(self) -> None:
        """Start probing after the match index or the pending snapshot, whichever is later."""
        pending = self.pending_snapshot if self.state is ProgressState.SNAPSHOT else 0
        self._enter(ProgressState.PROBE)
        self.next = max(self.match, pending) + 1
        self.sent_commit = min(self.sent_commit, self.next - 1)

    def become_replicate(self) -> None:
        """Start pipelining appends after the match index."""
        self._enter(ProgressState.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: int) -> None:
        """Pause appends while the snapshot at `index` is in flight."""
        self._enter(ProgressState.SNAPSHOT)
        self.pending_snapshot = index
        self.next = index + 1
        self.sent_commit = index

    def sent_entries(self, count: int, size_bytes: int) -> None:
        """Record that `count` entries totaling `size_bytes` were sent, starting at `next`."""
        if self.state is REPLICATE:
            if count:
                self.next += count
                self.inflights.add(self.next - 1, size_bytes)
            # The append that fills the window acts as a probe: pause until the follower responds.
            self.probe_sent = self.inflights.full
        elif self.state is PROBE:
            self.probe_sent = self.probe_sent or count > 0
        else:
            raise RaftInvariantError(f"{count} entries are sent from index {self.next} while a snapshot is in flight")

    def can_bump_commit(self, commit: int) -> bool:
        """Return whether sending `commit` could advance the follower's commit index."""
        return commit > self.sent_commit and self.sent_commit < self.next - 1

    def maybe_update(self, index: int) -> bool:
        """Record an acknowledgement up to `index`. Return False if it is stale."""
        if index <= self.match:
            return False
        self.match = index
        self.next = max(self.next, index + 1)
        self.probe_sent = False
        return True

    def maybe_decrease(self, rejected: int, hint: int) -> bool:
        """Move `next` back toward `hint` after a rejected append. Return False if the rejection is stale."""
        if self.state is ProgressState.REPLICATE:
            if rejected <= self.match:
                return False
            self.next = self.match + 1
            self.sent_commit = min(self.sent_commit, self.next - 1)
            return True
        # Only one probe is outstanding, so a rejection of any other index is stale.
        if self.next - 1 != rejected:
            return False
        self.next = max(min(rejected, hint + 1), self.match + 1)
        self.sent_commit = min(self.sent_commit, self.next - 1)
        self.probe_sent = False
        return True

    @property
    def paused(self) -> bool:
        """Whether appends are paused by an outstanding probe, a full window or a pending snapshot."""
        return self.probe_sent or self.state is SNAPSHOT
