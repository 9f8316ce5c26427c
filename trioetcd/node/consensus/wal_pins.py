"""Keeps the entries that follow an outgoing snapshot in the WAL, until the follower has caught up.

Without them, a follower under load would need one snapshot after another. In memory, they would get a small leader
killed just when its cluster is a member short. While a follower has a *pin*:

- `Purge` keeps its segments, also beyond `--max-wals`;
- `WalArchive` sends its entries, even if another snapshot would be smaller;
- it may have more of them in flight, because it must gain on the writers.

Pins end on ticks, because no further write may come. Safety never depends on one: if the entries are gone, the
follower receives another snapshot.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from trioetcd.raft import MemoryStorage, ProgressState, RawNode
from trioetcd.storage.wal import WriteAheadLog
from trioetcd.storage.wal.segment import SegmentName

PINNED_LOG_FACTOR: Final = 10
"""A pin covers up to this many times the limit of the in-memory log."""
INFLIGHT_BYTES_MAX: Final = 32 << 20
"""Divided among the pins. It is twice what the leader accepts from writers in a round trip (`PROPOSED_BYTES_MAX`)."""
SILENT_ELECTIONS: Final = 10
"""A follower counts as dead after this many election timeouts without a response."""


@dataclass(slots=True)
class _Pin:
    after: int  # the follower needs this entry's term, and all later entries
    silent_ticks: int = 0
    unpinned_sequence: int | None = None  # of its first segment, if it needed too many when it last had them all


class Pins:
    """At most one pin for each follower. `spare_bytes` returns the spare space on the WAL's disk, if it is known."""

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
        self.bytes_max = PINNED_LOG_FACTOR * log_bytes_max
        self._wal = wal
        self._raft_log = raft_log
        self._segment_bytes = segment_bytes
        self._segments_max = self.bytes_max // segment_bytes + 2  # the first and the last are partial
        self._spare_bytes = spare_bytes
        self._silent_ticks_max = SILENT_ELECTIONS * election_ticks
        self._pins: dict[int, _Pin] = {}

    def begin(self, member: int, after: int) -> None:
        self._pins[member] = _Pin(after)

    def tick(self, raw_node: RawNode) -> None:
        """Advance or end each pin. Call this before the core's tick, which may clear `recent_active`."""
        if not self._pins:
            return
        status, snapshot_index = raw_node.status(), self._raft_log.snapshot().metadata.index
        pins, self._pins = self._pins, {}
        for member, pin in pins.items():
            if (follower := status.progress.get(member)) is None:
                continue  # it was removed, or this member is no longer the leader
            is_alive = follower.recent_active or follower.state is ProgressState.SNAPSHOT  # a transfer has a timeout
            pin.silent_ticks = 0 if is_alive else pin.silent_ticks + 1
            pin.after = max(pin.after, follower.match)
            has_caught_up = follower.match >= snapshot_index and follower.next > status.hard_state.commit
            if not has_caught_up and pin.silent_ticks < self._silent_ticks_max:
                self._pins[member] = pin

    def covers(self, after: int) -> bool:
        """Return whether the entries that follow `after` are pinned for any follower."""
        return any(pin.after <= after for pin in self._pins.values())

    def extra_inflight_bytes(self, member: int) -> int:
        return INFLIGHT_BYTES_MAX // len(self._pins) if member in self._pins else 0

    def first_segment(self) -> SegmentName | None:
        """Return the oldest segment to keep. A pin that needs too many keeps none, because a part would be useless.

        The disk must have space for as many again: a full disk stops the leader, and another snapshot does not.
        """
        count_max = self._segments_max
        if (spare_bytes := self._spare_bytes()) is not None:
            count_max = min(count_max, spare_bytes // self._segment_bytes)
        pinned = []
        for pin in self._pins.values():
            if names := self._wal.segments_from(pin.after):
                pin.unpinned_sequence = names[0].sequence if len(names) > count_max else None
                if pin.unpinned_sequence is None:
                    pinned.append(names[0])
        return min(pinned, default=None)

    def lacked_disk_space(self, member: int) -> bool:
        """Return whether a follower's pin gave up its segments, and would still have them on a larger disk."""
        if (pin := self._pins.get(member)) is None or pin.unpinned_sequence is None:
            return False
        newest = self._wal.segments_from(self._raft_log.last_index())
        return bool(newest) and newest[-1].sequence - pin.unpinned_sequence < self._segments_max
