"""Keeps the entries that follow an outgoing snapshot in the WAL, until the follower has caught up.

Without them, a follower under load would need one snapshot after another. In memory, they would get a small leader
killed just when its cluster is a member short. While a follower has a *hold*:

- `Purge` keeps its segments, also beyond `--max-wals`;
- `WalArchive` sends its entries, even if another snapshot would be smaller;
- it may have more of them in flight, because it must gain on the writers.

Holds end on ticks, because no further write may come. Safety never depends on one: if the entries are gone, the
follower receives another snapshot.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from trioetcd.raft import MemoryStorage, ProgressState, RawNode
from trioetcd.storage.wal import WriteAheadLog
from trioetcd.storage.wal.segment import SegmentName

HELD_LOG_FACTOR: Final = 10
"""A hold covers up to this many times the limit of the in-memory log."""
INFLIGHT_BYTES_MAX: Final = 32 << 20
"""Divided among the holds. It is twice what the leader accepts from writers in a round trip (`PROPOSED_BYTES_MAX`)."""
SILENT_ELECTIONS: Final = 10
"""A follower counts as dead after this many election timeouts without a response."""


@dataclass(slots=True)
class _Hold:
    after: int  # the follower needs this entry's term, and all later entries
    silent_ticks: int = 0
    unheld_sequence: int | None = None  # of its first segment, if it needed too many when it last had them all


class Holds:
    """At most one hold for each follower. `spare_bytes` returns the spare space on the WAL's disk, if it is known."""

    def __init__(
        self,
        *,
        wal: WriteAheadLog,
        raft_log: MemoryStorage,
        log_bytes_max: int,
        segment_bytes: int,
        spare_bytes: Callable[[], int | None],
        election_ticks: int,
    ) -> None:
        self.bytes_max = HELD_LOG_FACTOR * log_bytes_max
        self._wal = wal
        self._raft_log = raft_log
        self._segment_bytes = segment_bytes
        self._segments_max = self.bytes_max // segment_bytes + 2  # the first and the last are partial
        self._spare_bytes = spare_bytes
        self._silent_ticks_max = SILENT_ELECTIONS * election_ticks
        self._holds: dict[int, _Hold] = {}

    def begin(self, member: int, after: int) -> None:
        self._holds[member] = _Hold(after)

    def tick(self, raw_node: RawNode) -> None:
        """Advance or end each hold. Call this before the core's tick, which may clear `recent_active`."""
        if not self._holds:
            return
        status, snapshot_index = raw_node.status(), self._raft_log.snapshot().metadata.index
        holds, self._holds = self._holds, {}
        for member, hold in holds.items():
            if (follower := status.progress.get(member)) is None:
                continue  # it was removed, or this member is no longer the leader
            is_alive = follower.recent_active or follower.state is ProgressState.SNAPSHOT  # a transfer has a timeout
            hold.silent_ticks = 0 if is_alive else hold.silent_ticks + 1
            hold.after = max(hold.after, follower.match)
            has_caught_up = follower.match >= snapshot_index and follower.next > status.hard_state.commit
            if not has_caught_up and hold.silent_ticks < self._silent_ticks_max:
                self._holds[member] = hold

    def covers(self, after: int) -> bool:
        """Return whether the entries that follow `after` are held for any follower."""
        return any(hold.after <= after for hold in self._holds.values())

    def extra_inflight_bytes(self, member: int) -> int:
        return INFLIGHT_BYTES_MAX // len(self._holds) if member in self._holds else 0

    def first_segment(self) -> SegmentName | None:
        """Return the oldest segment to keep. A hold that needs too many keeps none, because a part would be useless.

        The disk must have space for as many again: a full disk stops the leader, and another snapshot does not.
        """
        count_max = self._segments_max
        if (spare_bytes := self._spare_bytes()) is not None:
            count_max = min(count_max, spare_bytes // self._segment_bytes)
        held = []
        for hold in self._holds.values():
            if names := self._wal.segments_from(hold.after):
                hold.unheld_sequence = names[0].sequence if len(names) > count_max else None
                if hold.unheld_sequence is None:
                    held.append(names[0])
        return min(held, default=None)

    def lacked_disk_space(self, member: int) -> bool:
        """Return whether a follower's hold gave up its segments, and would still have them on a larger disk."""
        if (hold := self._holds.get(member)) is None or hold.unheld_sequence is None:
            return False
        newest = self._wal.segments_from(self._raft_log.last_index())
        return bool(newest) and newest[-1].sequence - hold.unheld_sequence < self._segments_max
