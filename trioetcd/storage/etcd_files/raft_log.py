"""Reads the write-ahead log of a stopped member of etcd.

    SEQUENCE-INDEX.wal      16 hex digits each; INDEX is that of its first entry
    frame                   length 8 (little-endian; in the last byte that of the padding) | record | padding
    record                  walpb.Record; its CRC-32C goes on from that of the record before

A length of 0 is room that was not written yet. A broken record is what a crash left of a write that was not synced if
nothing but zeros fills one of its sectors and no file follows, as etcd has it; anything else is damage.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

import google_crc32c

from trioetcd.api.proto_codec import ProtoError, decode
from trioetcd.storage.etcd_files.raft_messages import RaftEntry, RaftHardState, WalMetadata, WalRecord
from trioetcd.storage.wal.tail import has_empty_sector

_NAME: Final = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.wal")
_LENGTH: Final = Struct("<Q")
_SIZE_BITS: Final = 56
_PADDED: Final = 1 << 63
_PADDING_MASK: Final = 7
_METADATA, _ENTRY, _STATE, _CRC = 1, 2, 3, 4


class RaftLogDamage(Exception):
    """The log is not what was written; the message says where."""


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


def begins_with_first_entry(directory: Path) -> bool:
    """True if the log still has all entries."""
    return any(_numbers(path) == (0, 0) for path in directory.iterdir() if _NAME.fullmatch(path.name))


def read_log(directory: Path, after: int) -> RaftLog:
    """Read the entries after index `after`. Raises `RaftLogDamage` and `OSError`."""
    entries = _Entries(after, directory)
    state, metadata, last = RaftHardState(), WalMetadata(), RaftEntry()
    broken_end = ""
    for place, record in _records(_files(directory, after)):
        try:
            if record is None:
                broken_end = place
            elif record.type == _STATE:
                state = decode(RaftHardState, record.data)
            elif record.type == _METADATA:
                metadata = decode(WalMetadata, record.data)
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
    )


class _Entries:
    """The entries behind an index: each replaces the one of its index, and ends the log there.

    What is cut off is kept. etcd forgets that it was, if it starts from a snapshot that lies between, and may go on
    behind it: then it is in the log again.
    """

    def __init__(self, after: int, directory: Path) -> None:
        self.kept: list[RaftEntry] = []
        self.count = 0  # of these, the ones that are in the log
        self._after = after
        self._directory = directory

    def put(self, entry: RaftEntry, place: str) -> None:
        position = entry.Index - self._after - 1
        if position > len(self.kept):
            if not self.kept:
                raise RaftLogDamage(
                    f"{self._directory} begins with entry {entry.Index}, and the database ends with {self._after}"
                )
            raise RaftLogDamage(f"{place} has entry {entry.Index} after entry {self.kept[-1].Index}")
        if position >= 0:
            self.kept[position : position + 1] = [entry]
        self.count = max(position + 1, 0)


def _files(directory: Path, after: int) -> list[Path]:
    """The files in their order, from the last one that begins at `after` or before."""
    numbered = sorted((*_numbers(path), path) for path in directory.iterdir() if _NAME.fullmatch(path.name))
    if not numbered:
        raise RaftLogDamage(f"{directory} has no file of a write-ahead log")
    for (before, _, _), (sequence, _, path) in pairwise(numbered):
        if sequence != before + 1:
            raise RaftLogDamage(f"{directory} lacks the file before {path.name}")
    first = max((place for place, (_, index, _) in enumerate(numbered) if index <= after + 1), default=0)
    return [path for _, _, path in numbered[first:]]


def _numbers(path: Path) -> tuple[int, int]:
    sequence, index = path.stem.split("-")
    return int(sequence, 16), int(index, 16)


def _records(files: list[Path]) -> Iterator[tuple[str, WalRecord | None]]:
    """Iterate over places and records, verified; a last one that was not written whole is None."""
    crc = None
    for path in files:
        data = path.read_bytes()  # 64 MB, or somewhat more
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
                    raise RaftLogDamage(f"{place} does not go on where the file before ended")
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
