"""Reads the entries that can still be trusted in a damaged WAL.

An entry that passes its checksum is not enough: a record in the unreadable part may have replaced it. An entry is final
once a commit index covers it, provided that everything between the two records is readable. The entries at the end of
an intact newest segment count too, because they may have been acknowledged.

Records are chained by their checksums, so the rest of a segment is unreadable after its first damaged record. The next
segment starts a new chain.
"""

from collections.abc import Iterator
from pathlib import Path

from trioetcd.raft.types import Entry, HardState
from trioetcd.storage.disk.filesystem import FileSystem, is_media_error
from trioetcd.storage.wal.newest import read_newest
from trioetcd.storage.wal.record import RecordType, WalDamage, decode_marker, decode_save
from trioetcd.storage.wal.segment import SegmentName, SegmentReader, present_segments


class SalvagedLog:
    """Iterates once over the consecutive entries that follow the index `after`.

    Attributes:
        segments: the files that were found, readable or not.
        last_index: the index of the last entry so far, initially `after`.
        last_seen: the highest index that the readable records mention.
        is_complete: set at the end, if the log has no entries beyond `last_index`.
        faults: the damage that was found.
    """

    def __init__(self, fs: FileSystem, directory: Path, *, after: int) -> None:
        self._fs = fs
        self._directory = directory
        self._pending: dict[int, Entry] = {}  # consecutive, and not yet known to be committed
        self._end = 0  # the log's last index, as of the last readable record
        self._metadata: bytes | None = None
        self.segments = present_segments(fs, directory)
        self.last_index = after
        self.last_seen = 0
        self.is_complete = False
        self.faults: list[str] = []

    def __iter__(self) -> Iterator[Entry]:
        names = self.segments
        sequence, is_intact = -1, False
        for name in names:
            if name.sequence != sequence + 1 or not is_intact:
                self._pending.clear()
            if sequence >= 0 and name.sequence != sequence + 1:
                self.faults.append(f"the WAL segment before {name} is missing")
            sequence, is_intact = name.sequence, True
            try:
                yield from self._read(name, is_last=name is names[-1])
            except (WalDamage, OSError) as error:
                if isinstance(error, OSError) and not is_media_error(error):
                    raise
                is_intact = False
                self.faults.append(error.what if isinstance(error, WalDamage) else str(error))
                self.faults[-1] = f"WAL segment {name} is damaged: {self.faults[-1]}"
        if read_newest(self._fs, self._directory) > sequence:
            self.faults.append(f"the newest WAL segment is missing from {self._directory}")
        elif is_intact:
            yield from self._take(self._end)
            self.is_complete = self.last_index == self._end

    def _read(self, name: SegmentName, *, is_last: bool) -> Iterator[Entry]:
        reader = SegmentReader(self._fs, self._directory, name, previous=None, is_last=is_last)
        if self._metadata not in (None, reader.head.metadata):
            raise WalDamage(reader.path, 0, "its metadata shows that it belongs to another log")
        self._metadata = reader.head.metadata
        self._end = max(name.first_index - 1, 0)
        hard_state: HardState | None
        for record in reader:
            if record.type is RecordType.SAVE:
                hard_state, entries = reader.decode(record, decode_save)
                self._append(entries)
            else:
                marker, hard_state = reader.decode(record, decode_marker)
                own = self._pending.get(marker.index)
                if marker.index > self.last_index and (own is None or own.term != marker.term):
                    self._pending.clear()  # a leader's snapshot may have replaced them
                    self._end = max(self._end, marker.index)
            self.last_seen = max(self.last_seen, self._end)
            if hard_state is not None:
                yield from self._take(hard_state.commit)

    def _append(self, entries: list[Entry]) -> None:
        if entries:
            for index in range(entries[0].index, self._end + 1):
                self._pending.pop(index, None)
            self._end = entries[-1].index
            self._pending.update((entry.index, entry) for entry in entries if entry.index > self.last_index)

    def _take(self, commit: int) -> Iterator[Entry]:
        while self.last_index < commit and (entry := self._pending.pop(self.last_index + 1, None)):
            self.last_index = entry.index
            yield entry
        if self.last_index < commit:  # a committed entry is lost, so no later one can be used
            self._pending.clear()
