"""Builds response headers: cluster ID, member ID, revision and Raft term."""

from trioetcd.api import messages as m
from trioetcd.node.leadership import Leadership
from trioetcd.storage.machine import StateMachine


class Headers:
    """Creates and completes this member's response headers."""

    def __init__(self, *, cluster_id: int, member_id: int, machine: StateMachine, leadership: Leadership) -> None:
        self.cluster_id = cluster_id
        self.member_id = member_id
        self._machine = machine
        self.leadership = leadership

    def current(self) -> m.ResponseHeader:
        """Return a header with the store's current revision."""
        return self.at(self._machine.store.revision)

    def at(self, revision: int) -> m.ResponseHeader:
        """Return a header with the given revision. Use 0 to omit it."""
        return m.ResponseHeader(self.cluster_id, self.member_id, revision, self.leadership.term)

    def complete(self, header: m.ResponseHeader | None) -> None:
        """Add the IDs and term to a header that already has its revision."""
        assert header is not None, "apply gives every response a header with its revision"
        header.cluster_id = self.cluster_id
        header.member_id = self.member_id
        header.raft_term = self.leadership.term
