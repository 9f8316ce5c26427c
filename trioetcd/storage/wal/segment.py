"""Naming, listing and reading WAL segment files."""

import re
from collections.abc import Callable, Iterator
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple

from trioetcd.storage.disk.filesystem import FileSystem
from trioetcd.storage.wal.newest import read_newest
from trioetcd.storage.wal.record import (
    HEADER_BYTES,
    Record,
    RecordInvalid,
    RecordType,
    WalDamage,
    decode_record,
    decode_segment_header,
)
from trioetcd.storage.wal.tail import describe_damage, written_end

SEGMENT_BYTES: Final = 64_000_000
_NAME: Final = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.wal")
_NOTHING: Final = bytes(4)


class SegmentName(NamedTuple):
    """A segment's file name, `%016x-%016x.wal`: its sequence number and the index of its first entry."""

    sequence: int
    first_index: int

    def __str__(self) -> str:
        return f"{self.sequence:016x}-{self.first_index:016x}.wal"


class TornTail(NamedTuple):
    """An unsynced write that was interrupted by a crash and discarded during recovery."""

    file: Path
    offset: int
    size_bytes: int


def present_segments(fs: FileSystem, directory: Path) -> list[SegmentName]:
    """Return the segment names in order."""
    matches = (_NAME.fullmatch(name) for name in fs.list_directory(directory))
    return [SegmentName(int(match[1], 16), int(match[2], 16)) for match in matches if match]


def list_segments(fs: FileSystem, directory: Path) -> list[SegmentName]:
    """Return the segment names in order. Raises `WalDamage` if the newest segment is missing."""
    names = present_segments(fs, directory)
    newest = read_newest(fs, directory)
    if newest > (names[-1].sequence if names else 0):
        last = f"the last is {names[-1]}" if names else "there is none"
        raise WalDamage(directory / f"{newest:016x}-*.wal", 0, f"this segment is missing ({last})")
    return names


def after_last_gap(names: list[SegmentName]) -> list[SegmentName]:
    """Return the consecutive segments at the end of `names`.

    A gap is harmless if recovery starts after it. A purged segment can reappear after a power loss, if the directory
    sync that followed its deletion failed.
    """
    start = 0
    for position, (before, after) in enumerate(pairwise(names), 1):
        if after.sequence != before.sequence + 1:
            start = position
    return names[start:]


def segments_from(names: list[SegmentName], index: int) -> list[SegmentName]:
    """Return the segments needed to replay from the snapshot at `index`, or an empty list if they were purged.

    A marker is written after its entry, so it cannot precede the last segment with `first_index <= index`.
    """
    starts = [position for position, name in enumerate(names) if name.first_index <= index]
    return names[starts[-1] :] if starts else []


_CHUNK_BYTES: Final = 256 << 10
_ZEROS: Final = bytes(_CHUNK_BYTES)


class SegmentReader:
    """Iterates over the records that follow a segment's header record.

    After iteration, `end`, `crc` and `durable` hold the state needed to resume appending. The last segment may have a
    `torn` tail; any other invalid record raises `WalDamage`. `previous` is the final CRC of the previous segment, or
    None if that segment was not read.
    """

    def __init__(
        self, fs: FileSystem, directory: Path, name: SegmentName, *, previous: int | None, is_last: bool
    ) -> None:
        self.path = path = directory / str(name)
        self._fs = fs
        self._previous = previous
        self._is_last = is_last
        self._read_written()
        try:
            record = self._read_head()
        except RecordInvalid as fault:
            raise WalDamage(path, 0, fault.what) from fault
        self.head = self.decode(record, decode_segment_header)
        if self._size_bytes < self.head.size_bytes:
            what = (
                f"the file has {self._size_bytes} bytes but was created with {self.head.size_bytes}: it was truncated"
            )
            raise WalDamage(path, self._size_bytes, what)
        if (self.head.sequence, self.head.first_index) != name:
            raise WalDamage(path, 0, f"its header identifies it as {SegmentName(*self.head[1:3])}: it was renamed")
        self.seed = record.crc
        self.crc = record.crc
        self.end = record.end
        self.durable = record.end
        self.torn: TornTail | None = None

    def __iter__(self) -> Iterator[Record]:
        while self._more():
            try:
                record = self._decode_record(self.end, seed=self.seed, previous=self.crc)
            except RecordInvalid as fault:
                self._end_at(fault)
                return
            if record.type is RecordType.SEGMENT:
                raise WalDamage(self.path, record.offset, "unexpected SEGMENT record in the middle of the segment")
            self.end, self.crc, self.durable = record.end, record.crc, record.durable
            yield record
        if written_end(self.data) > self.end:
            self._end_at(RecordInvalid("unexpected data after the end of the log"))

    def decode[T](self, record: Record, decoder: Callable[[bytes], T]) -> T:
        """Decode a record's body. The checksum has matched, so a failure means that another program wrote it."""
        try:
            return decoder(record.body)
        except (ValueError, TypeError) as error:
            raise WalDamage(
                self.path, record.offset, f"a {record.type.name} record with a valid checksum cannot be read: {error}"
            ) from error

    def _read_written(self) -> None:
        """Read the segment, skipping most trailing zeros to speed up startup."""
        file = self._fs.open(self.path)
        try:
            size = self._size_bytes = file.size()
            end = file.written_size()
            while end > _CHUNK_BYTES and file.read(end - _CHUNK_BYTES, _CHUNK_BYTES) == _ZEROS:
                end -= _CHUNK_BYTES
            self.data = file.read(0, min(end + _CHUNK_BYTES, size))
        finally:
            file.close()

    def _decode_record(self, offset: int, *, seed: int, previous: int | None) -> Record:
        """Decode the record at `offset`, retrying with the skipped trailing zeros in case it extends into them."""
        try:
            return decode_record(self.data, offset, seed=seed, previous=previous)
        except RecordInvalid:
            if len(self.data) == self._size_bytes:
                raise
            self.data += bytes(self._size_bytes - len(self.data))
            return decode_record(self.data, offset, seed=seed, previous=previous)

    def _read_head(self) -> Record:
        record = self._decode_record(0, seed=0, previous=self._previous)
        if record.type is not RecordType.SEGMENT:
            raise WalDamage(self.path, 0, f"expected a SEGMENT record first, found {record.type.name}")
        return record

    def _more(self) -> bool:
        return self.end + HEADER_BYTES < len(self.data) and self.data[self.end : self.end + 4] != _NOTHING

    def _end_at(self, fault: RecordInvalid) -> None:
        # Each segment is synced before the next is created, so only the last segment can have a torn tail.
        what = describe_damage(self.data, self.end, fault, seed=self.seed) if self._is_last else fault.what
        if what is not None:
            raise WalDamage(self.path, self.end, what)
        self.torn = TornTail(self.path, self.end, written_end(self.data) - self.end)


def read_segments(fs: FileSystem, directory: Path, names: list[SegmentName]) -> Iterator[SegmentReader]:
    """Yield a reader for each consecutive segment. The caller must exhaust each reader before advancing."""
    previous: int | None = None
    for name in names:
        reader = SegmentReader(fs, directory, name, previous=previous, is_last=name is names[-1])
        yield reader
        previous = reader.crc
