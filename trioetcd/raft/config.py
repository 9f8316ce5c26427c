"""The settings of a member's core, validated once.

The defaults are not the server's settings, which are in `assembly/`. Modes that are marked "tests only" exist for the
Raft tests, such as the transcripts of `etcd-io/raft`. A reader who follows the server can skip them.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from typing import Protocol

from trioetcd.raft.errors import ConfigInvalid
from trioetcd.raft.storage import LogArchive, LogStorage
from trioetcd.raft.types import LOCAL_APPLY_THREAD, NO_LIMIT, NO_NODE


class Randomness(Protocol):
    """The subset of `random.Random` that the core needs to randomize election timeouts."""

    def randrange(self, stop: int, /) -> int:
        """Return a uniformly distributed integer in [0, stop)."""
        ...


class ReadOnlyOption(IntEnum):
    """How a leader confirms its leadership before serving a read (thesis 6.4)."""

    SAFE = 0  # a round of heartbeats to a quorum
    LEASE_BASED = 1  # tests only: the check-quorum lease saves a round trip, but depends on bounded clock drift


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """Raft settings for one member. Sizes are in bytes. Invalid settings raise `ConfigInvalid`."""

    id: int
    election_tick: int
    """Minimum election timeout in ticks. The actual timeout is random in [election_tick, 2 * election_tick)."""
    heartbeat_tick: int
    """Heartbeat interval in ticks, typically a tenth of `election_tick`."""
    storage: LogStorage
    random: Randomness
    applied: int = 0
    """The state machine's applied index at restart. Entries up to this index are not delivered again."""
    async_storage_writes: bool = False
    """Request saves and applies through messages to two local threads instead of using `advance`.

    The server always sets this. Synchronous storage is for tests only.
    """
    max_size_per_msg: int = 1024 * 1024
    """Maximum encoded size of the entries in one append. Use 0 to send one entry at a time."""
    max_committed_size_per_ready: int = 0
    """Maximum encoded size of entries being applied. 0 defaults to `max_size_per_msg`."""
    max_uncommitted_entries_size: int = 0
    """Tests only: maximum uncommitted payload before the leader drops proposals. 0 means unlimited."""
    max_inflight_msgs: int = 256
    """Maximum number of unacknowledged appends per follower."""
    max_inflight_bytes: int = 0
    """Maximum unacknowledged payload per follower. 0 means unlimited."""
    archive: LogArchive | None = None
    """The source of compacted entries. Without one (tests only), a follower that needs them receives a snapshot."""
    max_archived_inflight_bytes: int = NO_LIMIT
    """Divided among the followers. Nothing is requested from the archive for one that has its share in flight."""
    delay_commit_notices: bool = False
    """Defer sending a new commit index until the next append, heartbeat or `RawNode.send_commit`.

    The server always sets this.
    """
    check_quorum: bool = False
    """Step down after an election timeout without quorum contact, and ignore vote requests while a leader is active.

    The server always sets this.
    """
    pre_vote: bool = False
    """Check that an election can be won before incrementing the term (thesis 9.6). The server's default is on."""
    read_only_option: ReadOnlyOption = ReadOnlyOption.SAFE
    """Tests only: the server keeps the default."""
    disable_proposal_forwarding: bool = False
    """Tests only: drop proposals on followers instead of forwarding them to the leader."""
    first_forward_number: int = 0
    """If positive, bind forwarded proposals to their term and number them from here (see `forwarding`).

    The server always sets this. A number below those used before a restart is safe, but proposals are then dropped
    until the next heartbeat.
    """
    disable_conf_change_validation: bool = False
    """Tests only: append configuration changes without validating them against the active configuration."""
    step_down_on_removal: bool = False
    """Tests only: step down when removed or demoted. In the server, a removed leader announces the commit and exits."""

    def __post_init__(self) -> None:
        if not NO_NODE < self.id < LOCAL_APPLY_THREAD:
            raise ConfigInvalid(f"id {self.id} is not in [1, 2**64 - 3]: 0 and the two highest IDs are reserved")
        if not 0 < self.heartbeat_tick < self.election_tick:
            raise ConfigInvalid(
                f"expected 0 < heartbeat_tick < election_tick, got {self.heartbeat_tick} and {self.election_tick}"
            )
        if self.max_inflight_msgs <= 0:
            raise ConfigInvalid(f"max_inflight_msgs is {self.max_inflight_msgs}, expected 1 or more")
        if 0 < self.max_inflight_bytes < self.max_size_per_msg:
            raise ConfigInvalid(
                f"max_inflight_bytes {self.max_inflight_bytes} is less than one message, max_size_per_msg "
                f"{self.max_size_per_msg}: raise it, or set 0 for no limit"
            )
        if self.read_only_option is ReadOnlyOption.LEASE_BASED and not self.check_quorum:
            raise ConfigInvalid("lease-based reads need check_quorum: without it a leader has no lease")

    @property
    def applying_size_bytes_max(self) -> int:
        return max(self.max_committed_size_per_ready or self.max_size_per_msg, 1)

    @property
    def uncommitted_size_bytes_max(self) -> int:
        return self.max_uncommitted_entries_size or NO_LIMIT
