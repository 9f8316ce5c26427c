"""The state that a start hands to the running member."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from trioetcd.node.identity.statement import Statement
from trioetcd.node.protocols import PeerInfo
from trioetcd.raft.storage import MemoryStorage
from trioetcd.raft.types import HardState, SnapshotMetadata
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.members import (
    Member,
)
from trioetcd.storage.snapshots import SnapshotFiles
from trioetcd.storage.wal import WriteAheadLog


@dataclass(frozen=True, kw_only=True)
class Recovered:
    """A member's identity and open storage, either recovered or newly created."""

    member_id: int
    cluster_id: int
    directory_id: int
    has_joined: bool
    """Whether the member was added to a running cluster, instead of founding one."""
    initial_peers: tuple[PeerInfo, ...]
    """The peers to connect to until the membership has been applied from the log."""
    joins_as_learner: bool
    """Whether to act as a learner until this member's own addition has been applied."""
    identity_index: int
    """The last committed entry that changes the membership or records a directory, or 0. Peers are judged by it."""
    wal: WriteAheadLog
    raft_log: MemoryStorage
    hard_state: HardState
    snapshot: SnapshotMetadata
    snapshot_files: SnapshotFiles
    machine: StateMachine

    @property
    def has_no_known_peers(self) -> bool:
        """Whether the member has no initial peers and has not yet applied its own addition."""
        return not self.initial_peers and not self.machine.members.knows(self.member_id)

    def with_members_from(self, peers: Sequence[Statement]) -> Recovered:
        """Return a copy that uses a peer's member list if it knows no peers. Otherwise it waits for one to connect.

        No peer connects to a removed member, so it can only learn of its removal by connecting to the others.
        """
        members = next((one.members for one in peers if one.members and one.cluster_id == self.cluster_id), ())
        if not (members and self.has_no_known_peers):
            return self
        own = next((one for one in members if one.id == self.member_id), None)
        return replace(
            self,
            initial_peers=peers_of(members, self.member_id),
            joins_as_learner=own is not None and own.is_learner,
        )


def peers_of(members: Sequence[Member], member_id: int) -> tuple[PeerInfo, ...]:
    return tuple(PeerInfo(one.id, one.peer_urls) for one in members if one.id != member_id)
