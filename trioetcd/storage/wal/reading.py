"""WAL replay: reading snapshot markers and the entries that follow a snapshot."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from trioetcd.raft.types import Entry, HardState
from trioetcd.storage.disk.filesystem import FileSystem, is_media_error, read_file
from trioetcd.storage.wal.record import (
    Record,
    RecordInvalid,
    RecordType,
    SnapshotFileNeeded,
    WalDamage,
    WalSnapshot,
    decode_marker,
    decode_record,
    decode_save,
    decode_save_hard_state,
)
from trioetcd.storage.wal.segment import (
    SegmentName,
    SegmentReader,
    TornTail,
    after_last_gap,
    list_segments,
    present_segments,
    read_segments,
    segments_from,
)

_FIRST_RECORD_BYTES_MAX: Final = 4096


class WalContents(NamedTuple):
    """The result of replaying the WAL: the contiguous entries after a snapshot, and the latest hard state."""

    metadata: bytes
    hard_state: HardState
    entries: list[Entry]
    torn: TornTail | None = None


def read_log(
    fs: FileSystem, directory: Path, start: WalSnapshot
) -> tuple[WalContents, SegmentReader, list[SegmentName]]:
    """Read the WAL after `start`. Return its contents, the last segment's reader and all segment names."""
    try:
        return _read_from(fs, directory, start)
    except WalDamage as damage:
        # Callers start at the newest marker that has a snapshot file, so any later marker has lost its file.
        marker = _newest_usable_marker(fs, directory)
        if marker is not None and marker.index > start.index:
            raise SnapshotFileNeeded(marker, damage) from damage
        raise


def _newest_usable_marker(fs: FileSystem, directory: Path) -> WalSnapshot | None:
    """Return the newest marker, unless the WAL cannot be replayed from there either."""
    try:
        marker = max(read_markers(fs, directory), key=lambda one: one.index, default=WalSnapshot())
        _read_from(fs, directory, marker)
    except WalDamage:
        return None
    return marker


def _read_from(
    fs: FileSystem, directory: Path, start: WalSnapshot
) -> tuple[WalContents, SegmentReader, list[SegmentName]]:
    names = list_segments(fs, directory)
    needed = segments_from(names, start.index)
    if not needed:
        what = f"the log begins with {names[0]}" if names else "there is no segment"
        raise WalDamage(directory, 0, f"{what}; the snapshot at index {start.index} needs an earlier segment")
    if (intact := after_last_gap(needed)) != needed:
        before = needed[-len(intact) - 1]
        raise WalDamage(directory / str(intact[0]), 0, f"the segment before it is missing (the last is {before})")
    replay = _Replay(start)
    for reader in read_segments(fs, directory, needed):
        replay.take_segment(reader)
    replay.check_complete(reader)
    return WalContents(reader.head.metadata, replay.hard_state, replay.entries, reader.torn), reader, names


def has_segment(fs: FileSystem, directory: Path) -> bool:
    """Return whether a directory has a segment in this format. etcd gives its own the same names."""
    for name in present_segments(fs, directory):
        with suppress(RecordInvalid):
            decode_record(read_file(fs, directory / str(name), _FIRST_RECORD_BYTES_MAX), 0, seed=0, previous=None)
            return True
    return False


def read_markers(fs: FileSystem, directory: Path, report: Callable[[str], None] = lambda _: None) -> list[WalSnapshot]:
    """Return the committed snapshot markers from which the WAL can be replayed, oldest first.

    A marker above the commit index is skipped: the member crashed before saving the matching hard state. Damage is
    passed to `report` if a later marker makes its segment unnecessary, and is raised otherwise.
    """
    names = after_last_gap(list_segments(fs, directory))
    markers: list[WalSnapshot] = []
    faults: dict[int, WalDamage | OSError] = {}
    commit = end = first = position = 0  # `names[first:position]` is intact, and has the markers
    previous: int | None = None
    while position < len(names):
        try:
            reader = SegmentReader(
                fs, directory, names[position], previous=previous, is_last=position == len(names) - 1
            )
            commit = _collect_markers(reader, markers)
        except (WalDamage, OSError) as error:
            if isinstance(error, OSError) and not is_media_error(error):
                raise
            faults.setdefault(position, error)
            # If the previous segment has lost its end, only the chain breaks, so this one is tried again without it.
            first = position = position + (previous is None)
            markers, previous = [], None
        else:
            if isinstance(faults.get(position), WalDamage):  # this one is intact, and recovery may need it
                del faults[position]
                what = f"its last checksum is not the one with which {names[position]} continues"
                faults[position - 1] = WalDamage(directory / str(names[position - 1]), end, what)
            position, previous, end = position + 1, reader.crc, reader.end
    markers = [
        one for one in markers if one.index <= commit and (not faults or segments_from(names[first:], one.index))
    ]
    if faults and not markers:
        raise faults[max(faults)]
    for position, fault in faults.items():
        report(
            fault.summary if isinstance(fault, WalDamage) else f"{directory / str(names[position])}: {fault.strerror}"
        )
    return markers


def _collect_markers(reader: SegmentReader, markers: list[WalSnapshot]) -> int:
    """Add a segment's markers, and return its last commit index."""
    commit = reader.head.hard_state.commit
    for record in reader:
        if record.type is RecordType.MARKER:
            marker, hard_state = reader.decode(record, decode_marker)
            markers.append(marker)
        else:
            hard_state = reader.decode(record, decode_save_hard_state)
        commit = commit if hard_state is None else hard_state.commit
    return commit


class _Replay:
    """Rebuilds the log that follows a snapshot, one record at a time.

    A saved entry replaces the entry at its index and truncates the log there, even if it precedes the snapshot.
    Truncated entries are kept in memory because older releases could mistake them for the end of the log and append
    after them. They are restored only if a later record depends on them.
    """

    def __init__(self, start: WalSnapshot) -> None:
        self._start = start
        self._found = False
        self._metadata: bytes | None = None
        self._kept: list[Entry] = []  # contiguous, starting at the snapshot's index
        self._count = 0  # number of entries in `_kept` that are not truncated
        self._later: dict[int, WalSnapshot] = {}  # markers after the starting snapshot, by index
        self.hard_state = HardState()
        if not start.index:
            self._begin_at(start)

    @property
    def entries(self) -> list[Entry]:
        """The entries after the starting snapshot."""
        return self._kept[1 : self._count]

    def take_segment(self, reader: SegmentReader) -> None:
        head = reader.head
        if self._metadata not in (None, head.metadata):
            raise WalDamage(reader.path, 0, "the segment's metadata shows that it belongs to another log")
        self._metadata = head.metadata
        self.hard_state = head.hard_state
        for record in reader:
            if record.type is RecordType.SAVE:
                self._take_save(reader, record)
            else:
                self._take_marker(reader, record)

    def check_complete(self, reader: SegmentReader) -> None:
        """Raise `WalDamage` if the starting marker or any committed entry is missing."""
        start, commit = self._start, self.hard_state.commit
        if not self._found:
            raise WalDamage(
                reader.path, reader.end, f"no marker for the snapshot at index {start.index}, term {start.term}"
            )
        if commit >= start.index + self._count:
            self._count = len(self._kept)  # an older release committed entries that it should have truncated
        last = start.index + self._count - 1
        if commit > last:
            what = f"entries up to {commit} were committed, but the log ends at {last}"
            raise WalDamage(reader.path, reader.end, what)
        for index, marker in self._later.items():
            if index <= commit and self._kept[index - start.index].term != marker.term:
                what = f"the log before entry {index} was replaced by a snapshot and cannot be read without it"
                raise WalDamage(reader.path, reader.end, what)

    def _take_save(self, reader: SegmentReader, record: Record) -> None:
        hard_state, entries = reader.decode(record, decode_save)
        if hard_state is not None:
            self.hard_state = hard_state
        if not entries:
            return
        first = entries[0].index
        for expected, entry in enumerate(entries, first):
            if entry.index != expected:
                self._refuse_gap(reader, record, expected, entry.index)
        position = first - self._start.index
        if position > len(self._kept):
            self._refuse_gap(reader, record, self._start.index + len(self._kept), first)
        end = max(position + len(entries), 0)
        self._kept[max(position, 0) : end] = entries[max(-position, 0) :]
        self._count = end

    def _take_marker(self, reader: SegmentReader, record: Record) -> None:
        marker, hard_state = reader.decode(record, decode_marker)
        if hard_state is not None:
            self.hard_state = hard_state
        if marker.index != self._start.index:
            if marker.index > self._start.index:
                self._later[marker.index] = marker
            return
        if marker.term != self._start.term:
            what = f"the snapshot at index {marker.index} is marked with term {marker.term}, not {self._start.term}"
            raise WalDamage(reader.path, record.offset, what)
        self._found = True
        if not self._count or self._kept[0].term != marker.term:
            # This snapshot came from a leader and replaced the log. Any older entries after it belong to a conflicting
            # history, and keeping them could make this member vote for the wrong candidate.
            self._begin_at(marker)

    def _begin_at(self, marker: WalSnapshot) -> None:
        self._kept[:1] = [Entry(marker.term, marker.index)]
        self._count = 1

    def _refuse_gap(self, reader: SegmentReader, record: Record, expected: int, found: int) -> None:
        raise WalDamage(reader.path, record.offset, f"expected entry {expected}, found entry {found}")
