"""The current leader as this member knows it, since when it leads, and an event for the next change."""

from __future__ import annotations

from collections.abc import Callable

import trio

from trioetcd.raft.types import NO_NODE, StateType


class Leadership:
    """This member's knowledge of the leader. Updated by the driver only; read by services, reads and upkeep."""

    def __init__(self, *, member_id: int, clock: Callable[[], float]) -> None:
        self.member_id = member_id
        self.lead = NO_NODE
        self.is_leader = False
        """True if this member leads."""
        self.term = 0
        self.state = StateType.FOLLOWER
        self.elected_at: float | None = None  # when a leader was last learnt of
        self.lost_at = clock()  # when the last leader was lost, or the member started
        self.changes_seen = 0
        self._clock = clock
        self._changed = trio.Event()

    @property
    def has_leader(self) -> bool:
        """True if anyone leads, as far as is known here."""
        return self.lead != NO_NODE

    @property
    def changed(self) -> trio.Event:
        """An event that is set at the next change of the leader."""
        return self._changed

    def update(self, *, lead: int, state: StateType, term: int) -> bool:
        """Take what the core says; True when the leader is another than before."""
        self.state = state
        self.term = term
        if lead == self.lead:
            return False
        self.lead = lead
        self.is_leader = lead == self.member_id
        if lead != NO_NODE:
            self.elected_at = self._clock()
            self.changes_seen += 1
        else:
            self.lost_at = self._clock()
        self._changed.set()
        self._changed = trio.Event()
        return True
