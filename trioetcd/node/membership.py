"""The running member's view of its peers and its own role in the cluster."""

from collections.abc import Sequence

import trio

from trioetcd.node.protocols import PeerInfo, Transport
from trioetcd.storage.machine import StateMachine


class MembershipView:
    """Tracks the state machine's membership and keeps the transport in sync with it.

    Attributes:
        is_learner: Whether this member is a learner.
        is_only_voter: Whether this member is the only voter.
        removed: An event that is set when this member is removed.
    """

    is_learner: bool
    is_only_voter: bool

    def __init__(
        self,
        *,
        member_id: int,
        machine: StateMachine,
        transport: Transport,
        initial_peers: Sequence[PeerInfo],
        joins_as_learner: bool,
    ) -> None:
        self._member_id = member_id
        self._machine = machine
        self._transport = transport
        self._initial_peers = initial_peers
        self._joins_as_learner = joins_as_learner
        self.removed = trio.Event()
        self._note_own()

    def changed(self) -> None:
        """Update the peer connections after a membership change, and detect this member's removal."""
        membership = self._machine.members
        self._note_own()
        self._transport.reconcile(self.peers(), membership.removed())
        if membership.is_removed(self._member_id):
            self.removed.set()

    def peers(self) -> Sequence[PeerInfo]:
        """Return the other members, using the initial peer list until the applied membership has caught up.

        A joining member replays old configurations. Its initial list is more recent until it applies its own addition.
        """
        membership, known = self._machine.members, self._initial_peers
        members = membership.members()
        begins = len(members) <= len(known) and self._machine.applied.index <= len(known)
        is_named = membership.knows(self._member_id) or membership.is_removed(self._member_id)
        if known and (begins or not is_named):
            return known
        return [PeerInfo(one.id, one.peer_urls) for one in members if one.id != self._member_id]

    def knows(self, member_id: int) -> bool:
        """True if this is one of the other members."""
        return any(peer.id == member_id for peer in self.peers())

    def is_refused(self, leader_id: int) -> bool:
        """True if the leader, or a quorum of voters, refuses this member's certificate.

        Raft then still works over the connections that the others open, but this member's calls fail, such as lease
        renewals. One misconfigured follower does not count against the members that it refuses.
        """
        refusing = {peer.id for peer in self._transport.status().peers if peer.refuses_certificate}
        voters = self._machine.applied.conf_state.voters
        return leader_id in refusing or len(refusing.intersection(voters)) > len(voters) // 2

    def _note_own(self) -> None:
        """Cache this member's role, which every request checks."""
        own = self._machine.members.get(self._member_id)
        self.is_learner = self._joins_as_learner if own is None else own.is_learner
        conf_state = self._machine.applied.conf_state
        self.is_only_voter = conf_state.voters == (self._member_id,) and not conf_state.voters_outgoing
