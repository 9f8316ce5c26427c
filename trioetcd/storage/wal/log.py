"""The write-ahead log: synced records survive a crash, others may not.

The log is a chain of segment files in one directory. `append` writes entries and the hard state as one record with one
write; `sync` makes them durable; only then may anything be acknowledged. When a segment is full the next one begins in
memory, and the next `sync` makes it: written aside, synced, renamed and its name synced. So every segment but the last
is whole and durable, a crash can only leave a torn tail in the last one, and whoever syncs in a thread has the work of
a new segment there too. The first record of a segment repeats what older ones said (metadata, hard state), so they can
be removed once a snapshot stands for their entries.

A segment's room is reserved when it is made, but ext4 and xfs note at the first write to each reserved block that it
holds something now, and a sync waits for their journal besides the bytes. So a record that reaches blocks not written
yet takes zeros along, up to the next boundary of 64 KiB, and those that follow it find blocks in use. Zeros over zeros
change nothing that a reader sees, after a crash as before.

A write or sync that fails is final (`DiskFailure`): every later call raises the same. The methods block, and must not
overlap: a caller that runs `sync` in a thread waits for it before the next call. What purges the log (`give_up`, and
`remove` in a thread) may run beside all of them.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from trioetcd.raft.types import Entry, HardState
from trioetcd.storage.filesystem import TEMPORARY_SUFFIX, DiskFailure, File, FileSystem
from trioetcd.storage.wal.newest import write_newest
from trioetcd.storage.wal.reading import WalContents, read_log
from trioetcd.storage.wal.record import (
    SAVE,
    RecordType,
    SegmentHead,
    WalSnapshot,
    encode_record,
    encode_segment_head,
    pack,
)
from trioetcd.storage.wal.segment import (
    SEGMENT_BYTES,
    SegmentName,
    SegmentReader,
    list_segments,
    segments_from,
)

_EMPTY: Final = HardState()
_MARGIN_BYTES: Final = 4096  # of a segment, for its first record and a frame
# Microseconds a sync on ext4, of records of 5, 20, 40, 60 kB: in reserved blocks 237, 263, 291, 345; with zeros ahead
# 156, 214, 243, 339; in a file of zeros 154, 159, 186, 217. Larger records lose by it, and 128 KiB cost the p99.
_AHEAD_BYTES: Final = 64 << 10


class WalStatus(NamedTuple):
    """Position of the log. Offsets are in bytes within the newest segment; synced <= written."""

    segments: tuple[str, ...]
    last_index: int
    written_bytes: int
    synced_bytes: int
    failure: str | None


class _NewSegment(NamedTuple):
    """A segment that is not on the disk yet."""

    name: SegmentName
    data: bytearray


class WriteAheadLog:
    """The log of one member. Use `create` or `open`; the directory must be held by this process alone."""

    def __init__(
        self,
        *,
        fs: FileSystem,
        directory: Path,
        metadata: bytes,
        segment_bytes: int,
        names: list[SegmentName],
        hard_state: HardState,
        last_index: int,
        marker: WalSnapshot,
    ) -> None:
        self._fs = fs
        self._directory = directory
        self._metadata = metadata
        self._segment_bytes = segment_bytes
        self._names = names
        self._hard_state = hard_state
        self._last_index = last_index
        self._failure: DiskFailure | None = None
        self._released = -1  # The segments before this sequence number may be purged,
        self._releasing = -1  # and those before this one once the newest marker is synced.
        self.marker = self._newest_marker = marker
        """The newest snapshot whose marker is durable: a start begins with it."""
        # The newest segment. durable <= position; all bytes before durable are synced. From position to ahead, if there
        # is anything between them, zeros were written. While it is `_new`, the file is still that of the one before.
        self._new: _NewSegment | None = None
        self._file: File | None = None
        self._position = 0
        self._durable = 0
        self._ahead = 0
        self._crc = 0
        self._seed = 0

    @classmethod
    def create(
        cls, *, fs: FileSystem, directory: Path, metadata: bytes, segment_bytes: int = SEGMENT_BYTES
    ) -> WriteAheadLog:
        """Begin a log in a directory that has none; all of it is durable on return.

        A crash before that leaves no segment, so `exists` is False and the log is created anew.
        """
        if cls.exists(fs, directory):
            raise FileExistsError(
                f"there is a write-ahead log in {directory} already: open it, or use another directory"
            )
        log = cls(
            fs=fs,
            directory=directory,
            metadata=metadata,
            segment_bytes=segment_bytes,
            names=[],
            hard_state=_EMPTY,
            last_index=0,
            marker=WalSnapshot(),
        )
        try:
            fs.make_directory(directory)
            _remove_temporary(fs, directory)
        except OSError as error:
            raise log._fail("making", error) from error
        log._begin_segment(SegmentName(0, 0))
        log._write(RecordType.MARKER, pack((WalSnapshot(), None)))
        log._make_segment()
        return log

    @classmethod
    def open(cls, *, fs: FileSystem, directory: Path, start: WalSnapshot) -> tuple[WriteAheadLog, WalContents]:
        """Read the log behind the marker `start` and go on writing it.

        A torn tail is cut off (`WalContents.torn` tells). Everything read is durable on return. `WalDamage` if the log
        is not what was written, or has no such marker; nothing was changed then.
        """
        contents, reader, names = read_log(fs, directory, start)
        log = cls(
            fs=fs,
            directory=directory,
            metadata=contents.metadata,
            segment_bytes=reader.head.size_bytes,
            names=names,
            hard_state=contents.hard_state,
            last_index=contents.entries[-1].index if contents.entries else start.index,
            marker=start,
        )
        try:
            _remove_temporary(fs, directory)
            log._go_on(reader)
        except OSError as error:
            raise log._fail("preparing", error) from error
        return log, contents

    @staticmethod
    def exists(fs: FileSystem, directory: Path) -> bool:
        """True if a log was created here; `WalDamage` if segments are missing in its middle."""
        return bool(list_segments(fs, directory))

    def append(self, hard_state: HardState | None, entries: Sequence[Entry]) -> None:
        """Write entries, and the hard state if it changed, as one record. Durable after `sync`.

        An entry replaces what the log had from its index on. More than half a segment becomes several records, the
        hard state in the last of them. `ValueError` for a single entry beyond that; `DiskFailure` is final.
        """
        body: bytes = pack((hard_state, entries))
        if len(body) > self._segment_bytes // 2:
            self._append_halves(hard_state, entries, len(body))
            return
        self._write(SAVE, body)
        if entries:
            self._last_index = entries[-1].index
        if hard_state is not None:
            self._hard_state = hard_state

    def sync(self) -> None:
        """Make all that was appended durable. A failure is final: what is on the disk is not known any more."""
        if self._failure is not None:
            raise self._failure
        try:
            (self._file or self._opened).sync()
        except OSError as error:
            raise self._fail("syncing", error, self._names[-1 if self._new is None else -2]) from error
        if self._new is not None:
            self._make_segment()
        self._durable = self._position
        self.marker, self._released = self._newest_marker, self._releasing

    def save_snapshot(self, snapshot: WalSnapshot, *, hard_state: HardState | None = None) -> None:
        """Do what `append_marker` does, and sync it."""
        self.append_marker(snapshot, hard_state=hard_state)
        self.sync()

    def append_marker(self, snapshot: WalSnapshot, *, hard_state: HardState | None = None) -> None:
        """Write the marker of a snapshot whose file is durable. Durable after `sync`; until then the one before counts.

        What a snapshot stands for is committed, and a marker counts only if the log says so; on the other side a commit
        beyond the log's end is refused. So the two are one record: one that came from the leader takes its hard state
        along, and for any other the newest hard state is raised to the marker if it lags behind.
        """
        if hard_state is None and self._hard_state.commit < snapshot.index:
            hard_state = self._hard_state._replace(commit=snapshot.index)
        self._write(RecordType.MARKER, pack((snapshot, hard_state)))
        self._newest_marker = snapshot
        self._last_index = max(self._last_index, snapshot.index)
        if hard_state is not None:
            self._hard_state = hard_state

    def release_to(self, index: int) -> None:
        """Release what is before the snapshot at `index`, once its marker is synced: no start needs it again."""
        needed = segments_from(self._names.copy(), index)  # `give_up` may run in another thread
        if needed:
            self._releasing = max(self._releasing, needed[0].sequence)
        if self.marker is self._newest_marker:
            self._released = self._releasing

    def give_up(self, max_files: int) -> list[str]:
        """Take the oldest released segments out of the log until at most `max_files` are left: their names.

        They are still there; `remove` is for them, and after a crash before that a later purge finds them again.
        """
        excess = max(len(self._names) - max(max_files, 1), 0)
        given_up = [name for name in self._names[:excess] if name.sequence < self._released]
        del self._names[: len(given_up)]  # in place, because the WAL thread may be appending a name
        return [str(name) for name in given_up]

    def remove(self, names: Sequence[str]) -> None:
        """Remove segments that were given up, durably. The one method that may run in a thread beside the others."""
        try:
            for name in names:  # Oldest first, so that a crash leaves no gap.
                self._fs.unlink(self._directory / name)
                self._fs.sync_directory(self._directory)
        except OSError as error:
            raise self._fail("purging", error) from error

    def close(self) -> None:
        """Close the files without a sync; what was not synced may be lost."""
        if self._file is not None:
            self._file.close()
            self._file = None

    def status(self) -> WalStatus:
        """Return the position of the log."""
        return WalStatus(
            segments=tuple(map(str, self._names)),
            last_index=self._last_index,
            written_bytes=self._position,
            synced_bytes=self._durable,
            failure=None if self._failure is None else str(self._failure),
        )

    @property
    def _opened(self) -> File:
        if self._file is None:
            raise ValueError(f"the write-ahead log in {self._directory} is closed")
        return self._file

    def _fail(self, action: str, error: OSError, segment: SegmentName | None = None) -> DiskFailure:
        name = segment or (self._names[-1] if self._names else "")
        self._failure = DiskFailure(self._directory / str(name), action, error)
        return self._failure

    def _append_halves(self, hard_state: HardState | None, entries: Sequence[Entry], size: int) -> None:
        if len(entries) < 2:
            limit = self._segment_bytes // 2
            raise ValueError(f"an entry of {size} bytes does not fit the log, whose records have at most {limit}")
        middle = len(entries) // 2
        self.append(None, entries[:middle])
        self.append(hard_state, entries[middle:])

    def _write(self, kind: RecordType, body: bytes) -> None:
        if self._failure is not None:
            raise self._failure
        frame, crc = encode_record(kind, body, self._crc, self._durable, self._seed)
        if self._position + len(frame) > self._segment_bytes:
            if self._new is not None:
                self.sync()  # so there is one at most in memory
            self._begin_segment(SegmentName(self._names[-1].sequence + 1, self._last_index + 1))
            frame, crc = encode_record(kind, body, self._crc, self._durable, self._seed)
        end = self._position + len(frame)
        if self._new is not None:
            self._new.data.extend(frame)
        else:
            file = self._file or self._opened
            try:
                file.write(self._position, frame if end <= self._ahead else self._with_zeros(frame, end))
            except OSError as error:
                raise self._fail("writing", error) from error
        self._position = end
        self._crc = crc

    def _with_zeros(self, frame: bytes, end: int) -> bytes:
        if len(frame) >= _AHEAD_BYTES:
            return frame
        boundary = (end // _AHEAD_BYTES + 1) * _AHEAD_BYTES
        self._ahead = min(boundary, self._segment_bytes)
        return frame + bytes(self._ahead - end)

    def _begin_segment(self, name: SegmentName) -> None:
        head = SegmentHead(self._segment_bytes, name.sequence, name.first_index, self._metadata, self._hard_state)
        body = encode_segment_head(head)
        if len(body) > min(_MARGIN_BYTES, self._segment_bytes // 4):
            raise ValueError(f"metadata of {len(self._metadata)} bytes does not fit the head of a segment")
        data, crc = encode_record(RecordType.SEGMENT, body, previous=self._crc, durable=0, seed=0)
        self._new = _NewSegment(name, bytearray(data))
        self._position, self._durable, self._ahead = len(data), 0, 0
        self._crc = self._seed = crc
        self._names.append(name)

    def _make_segment(self) -> None:
        """Put the new segment on the disk, durably."""
        assert self._new is not None
        name, data = self._new
        try:
            file = self._write_aside(name, bytes(data))
        except OSError as error:
            raise self._fail("beginning", error) from error
        self.close()
        self._file, self._new, self._durable = file, None, len(data)

    def _write_aside(self, name: SegmentName, data: bytes) -> File:
        target = self._directory / str(name)
        aside = self._directory / (target.name + TEMPORARY_SUFFIX)
        file = self._fs.create(aside)
        try:
            file.preallocate(self._segment_bytes)
            file.write(0, data)
            file.sync()
            self._fs.rename(aside, target)
            self._fs.sync_directory(self._directory)
            if name.sequence:
                write_newest(self._fs, self._directory, name.sequence)
        except OSError:
            file.close()
            raise
        return file

    def _go_on(self, reader: SegmentReader) -> None:
        file = self._fs.open(reader.path)
        self._file, self._position, self._crc, self._seed = file, reader.end, reader.crc, reader.seed
        # After a failed sync the page cache may hold, as clean, what never reached the disk; reading it back proves
        # nothing. So what no record testifies to have been synced is written once more, the torn tail as zeros.
        torn_bytes = reader.torn.size_bytes if reader.torn is not None else 0
        file.write(reader.durable, reader.data[reader.durable : reader.end] + bytes(torn_bytes))
        file.sync()
        self._fs.sync_directory(self._directory)
        self._durable = reader.end


def _remove_temporary(fs: FileSystem, directory: Path) -> None:
    leftovers = [name for name in fs.list_directory(directory) if name.endswith(TEMPORARY_SUFFIX)]
    for name in leftovers:
        fs.unlink(directory / name)
