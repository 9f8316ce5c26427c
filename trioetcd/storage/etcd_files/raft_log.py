"""Reads the WAL of a stopped etcd member.

    SEQUENCE-INDEX.wal   16 hex digits each; INDEX is the index of the file's first entry
    frame                length (8 bytes, little-endian; the top byte holds the padding size) | record | padding
    record               a walpb.Record, whose CRC-32C is chained from the previous record

A length of 0 marks unwritten space. As in etcd, an invalid record in the last file is a torn write if it is truncated
or one of its sectors is all zeros. Any other invalid record is corruption.
"""

import re
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

import google_crc32c

from trioetcd.api.proto_codec import ProtoError, decode
from trioetcd.storage.etcd_files.raft_messages import RaftEntry, RaftHardState, WalMetadata, WalRecord, WalSnapshot
from trioetcd.storage.wal.tail import has_empty_sector

_NAME: Final = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.wal")
_LENGTH: Final = Struct("<Q")
_SIZE_BITS: Final = 56
_PADDED: Final = 1 << 63
_PADDING_MASK: Final = 7
_METADATA, _ENTRY, _STATE, _CRC, _SNAPSHOT = 1, 2, 3, 4, 5


class RaftLogDamage(Exception):
    """etcd's WAL is corrupt or incomplete."""


class RaftLogGap(RaftLogDamage):
    """The WAL lacks some of the requested entries. It may have been purged, or a leader's snapshot replaced them."""


class RaftLog(NamedTuple):
    """The entries after a given index, and the Raft state stored with them.

    `committed` can lag behind acknowledged writes, because etcd does not sync the commit index.
    `broken_end` is the location of a record torn by a crash, or empty.
    """

    entries: list[RaftEntry]
    committed: int
    broken_end: str
    term: int = 0
    last: tuple[int, int] = (0, 0)
    """The term and index of the last entry, even if it is not in `entries`."""
    member_id: int = 0
    cluster_id: int = 0
    snapshots: frozenset[tuple[int, int]] = frozenset()
    """The term and index of each snapshot that was recorded in the segments read."""


def begins_with_first_entry(directory: Path) -> bool:
    """Return whether the first WAL segment still exists."""
    return any(_numbers(path) == (0, 0) for path in directory.iterdir() if _NAME.fullmatch(path.name))


def read_log(directory: Path, after: int) -> RaftLog:
    """Read the entries after index `after`. Raises `RaftLogDamage` and `OSError`."""
    entries = _Entries(after, directory)
    state, metadata, last = RaftHardState(), WalMetadata(), RaftEntry()
    broken_end, snapshots = "", []
    for place, record in _records(_files(directory, after)):
        try:
            if record is None:
                broken_end = place
            elif record.type == _STATE:
                state = decode(RaftHardState, record.data)
            elif record.type == _METADATA:
                metadata = decode(WalMetadata, record.data)
            elif record.type == _SNAPSHOT:
                snapshots.append(decode(WalSnapshot, record.data))
            elif record.type == _ENTRY:
                last = decode(RaftEntry, record.data)
                entries.put(last, place)
        except ProtoError as error:
            raise RaftLogDamage(f"{place} cannot be read: {error}") from error
    return RaftLog(
        entries.kept[: entries.count],
        state.commit,
        broken_end,
        state.term,
        (last.Term, last.Index),
        metadata.NodeID,
        metadata.ClusterID,
        frozenset((one.term, one.index) for one in snapshots),
    )


class _Entries:
    """Collects the entries after an index. Each entry overwrites its index and truncates the log there.

    Truncated entries are kept because etcd can miss a truncation when it restarts from a later snapshot. If it then
    appends after those entries, they are part of the log again.
    """

    def __init__(self, after: int, directory: Path) -> None:
        self.kept: list[RaftEntry] = []
        self.count = 0  # number of entries in `kept` that are not truncated
        self._after = after
        self._directory = directory

    def put(self, entry: RaftEntry, place: str) -> None:
        position = entry.Index - self._after - 1
        if position > len(self.kept):
            if not self.kept:
                raise RaftLogGap(
                    f"{self._directory} begins with entry {entry.Index}, but the database ends with {self._after}"
                )
            raise RaftLogGap(f"{place} has entry {entry.Index} after entry {self.kept[-1].Index}")
        if position >= 0:
            self.kept[position : position + 1] = [entry]
        self.count = max(position + 1, 0)


def _files(directory: Path, after: int) -> list[Path]:
    """Return the segments needed to read the entries after index `after`, in order."""
    numbered = sorted((*_numbers(path), path) for path in directory.iterdir() if _NAME.fullmatch(path.name))
    if not numbered:
        raise RaftLogDamage(f"{directory} contains no WAL files")
    for (before, _, _), (sequence, _, path) in pairwise(numbered):
        if sequence != before + 1:
            raise RaftLogDamage(f"{directory} is missing the WAL file before {path.name}")
    first = max((place for place, (_, index, _) in enumerate(numbered) if index <= after + 1), default=0)
    return [path for _, _, path in numbered[first:]]


def _numbers(path: Path) -> tuple[int, int]:
    sequence, index = path.stem.split("-")
    return int(sequence, 16), int(index, 16)


def _records(files: list[Path]) -> Iterator[tuple[str, WalRecord | None]]:
    """Yield each verified record with its location. A torn final record is yielded as None."""
    crc = None
    for path in files:
        data = path.read_bytes()  # about 64 MB
        offset = 0
        while offset + _LENGTH.size <= len(data):
            (length,) = _LENGTH.unpack_from(data, offset)
            if not length:
                break
            start = offset + _LENGTH.size
            end = start + (length & (1 << _SIZE_BITS) - 1)
            padded = end + (length >> _SIZE_BITS & _PADDING_MASK if length & _PADDED else 0)
            place = f"the record at byte {offset} of {path}"
            record = _decode(data[start:end]) if padded <= len(data) else None
            if record is not None and record.type == _CRC:
                if crc is not None and record.crc != crc:
                    raise RaftLogDamage(f"{place} does not continue the previous file's checksum chain")
                crc = record.crc
            elif record is None or google_crc32c.extend(crc or 0, record.data) != record.crc:
                if path == files[-1] and (padded > len(data) or has_empty_sector(data[:padded], start, padded)):
                    yield place, None
                    return
                raise RaftLogDamage(f"{place} is damaged: its checksum does not match")
            else:
                crc = record.crc
                yield place, record
            offset = padded


def _decode(data: bytes) -> WalRecord | None:
    try:
        return decode(WalRecord, data)
    except ProtoError:
        return None
