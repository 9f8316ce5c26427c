"""The WAL record format and its integrity checks.

A segment is a fixed-size, zero-filled file that holds consecutive records aligned to 8 bytes. All integers are
little-endian.

    offset  size  field
         0     4  length    of the body; 0 marks the end of the log
         4     4  check     CRC-32C of the segment's seed and the other five fields of this header
         8     4  previous  the `crc` of the previous record, which may be in the previous segment
        12     4  crc       CRC-32C of the body, seeded with `previous`
        16     4  durable   the segment's synced offset at the time the record was written
        20     4  type      see RecordType
        24     n  body      msgpack, see below
      24+n     1  end       0xA5; nonzero, so that an incomplete write is detectable
    24+n+1   0-7  padding   zero

    type     body
    SEGMENT  [version, segment size, sequence, first index, metadata, [term, vote, commit]]
    SAVE     [[term, vote, commit] or nil, [[term, index, type, data], ...]]
    MARKER   [[index, term, [voters, learners, outgoing voters, next learners, auto leave]],
              [term, vote, commit] or nil]

The chained CRCs detect any record that was modified, lost, duplicated or moved. A broken chain means either a torn
write, which was never acknowledged and can be discarded, or corruption of synced data, which must prevent startup.
`tail.py` uses three fields to distinguish them:

- `check` validates the length even if the body is corrupt.
- `previous` allows a record to be verified when its predecessor is unreadable.
- `durable` proves corruption if a later valid record shows that the invalid record had already been synced.

The seed is the `crc` of the segment's first record, so records from another segment fail validation. Each length is
checked against the remaining file size before the body is read.
"""

import struct
from collections.abc import Iterable
from enum import IntEnum
from pathlib import Path
from typing import Any, Final, NamedTuple

import google_crc32c
import msgpack

from trioetcd.config import how_to_copy, how_to_replace
from trioetcd.config.advice import advise, then
from trioetcd.raft.types import ConfState, Entry, EntryType, HardState, SnapshotMetadata

FORMAT_VERSION: Final = 1
HEADER_BYTES: Final = 24
END_MARK: Final = 0xA5
_ALIGNMENT: Final = 8
_HEADER: Final = struct.Struct("<6I")
_CHECKED: Final = struct.Struct("<5I")
_TRAILERS: Final = tuple(bytes([END_MARK]) + bytes((-HEADER_BYTES - 1 - n) % _ALIGNMENT) for n in range(_ALIGNMENT))

crc32c = google_crc32c.extend
"""`crc32c(crc, data)` extends a running CRC-32C with `data`."""


class WalDamage(Exception):
    """The WAL is corrupt. If recovery needs that part, acknowledged writes may be missing, so the start is refused."""

    def __init__(self, file: Path, offset: int, what: str) -> None:
        self.summary = f"{file} is damaged at offset {offset}: {what}"
        super().__init__(
            advise(
                f"write-ahead log {self.summary}. The file was not modified",
                then(". ", "Restore the file"),
                then("; ", "or, ", how_to_replace("MEMBER")),
            )
        )
        self.file = file
        self.offset = offset
        self.what = what


class SnapshotFileNeeded(WalDamage):
    """The WAL is intact after a snapshot whose file is lost. `damage` is the result of replaying it from earlier."""

    def __init__(self, marker: WalSnapshot, damage: WalDamage) -> None:
        super().__init__(damage.file, damage.offset, damage.what)
        self.args = (
            advise(
                f"the snapshot file member/snap/{snapshot_file_name(marker)} is missing or unusable, and the "
                f"write-ahead log cannot be replayed without it ({damage.file}: {damage.what})",
                then(". ", how_to_copy()),
                then(". ", "Otherwise restore that file"),
                then("; ", "or, ", how_to_replace("MEMBER")),
            ),
        )


def snapshot_file_name(snapshot: SnapshotMetadata | WalSnapshot) -> str:
    return f"{snapshot.term:016x}-{snapshot.index:016x}.snap"


class RecordInvalid(Exception):
    """A record failed validation. `body_end` is the end offset of its body, or None if its header is invalid."""

    def __init__(self, what: str, body_end: int | None = None) -> None:
        super().__init__(what)
        self.what = what
        self.body_end = body_end


class RecordType(IntEnum):
    SEGMENT = 1
    SAVE = 2
    MARKER = 3


_KINDS: Final = frozenset(RecordType)
SAVE: Final = RecordType.SAVE
"""An alias that avoids a slow enum attribute lookup on the write path."""


class Record(NamedTuple):
    """A valid record at `offset` in its segment. The next record starts at `end`."""

    type: RecordType
    body: bytes
    offset: int
    end: int
    crc: int
    durable: int


class WalSnapshot(NamedTuple):
    """A snapshot marker: entries up to `index` (from `term`) are no longer needed for recovery."""

    index: int = 0  # type: ignore[assignment]  # hides tuple.index, which has no use here
    term: int = 0
    conf_state: ConfState = ConfState()


class SegmentHeader(NamedTuple):
    """A segment's header record, which allows replay to start without older segments."""

    size_bytes: int
    sequence: int
    first_index: int
    metadata: bytes
    hard_state: HardState


def frame_size(body_bytes: int) -> int:
    """Return a record's size on disk, including its header and padding."""
    return HEADER_BYTES + body_bytes + len(_TRAILERS[body_bytes % _ALIGNMENT])


def encode_record(kind: RecordType, body: bytes, previous: int, durable: int, seed: int) -> tuple[bytes, int]:
    """Return the encoded record and its CRC, which becomes `previous` for the next record."""
    crc = crc32c(previous, body)
    length = len(body)
    check = crc32c(seed, _CHECKED.pack(length, previous, crc, durable, kind))
    header = _HEADER.pack(length, check, previous, crc, durable, kind)
    return b"".join((header, body, _TRAILERS[length % _ALIGNMENT])), crc


def decode_record(data: bytes, offset: int, *, seed: int, previous: int | None) -> Record:
    """Decode the record at `offset`, whose length must be nonzero, or raise `RecordInvalid`.

    If `previous` is None, the record's position in the CRC chain is not checked.
    """
    if offset + HEADER_BYTES > len(data):
        raise RecordInvalid("a record header extends past the end of the segment")
    length, check, before, crc, durable, kind = _HEADER.unpack_from(data, offset)
    if crc32c(seed, _CHECKED.pack(length, before, crc, durable, kind)) != check:
        raise RecordInvalid("the header's checksum does not match")
    end = offset + frame_size(length)
    if end > len(data):
        raise RecordInvalid(f"the record length is {length} bytes, but the segment has {len(data) - offset} left")
    if kind not in _KINDS:
        raise RecordInvalid(f"the record has unknown type {kind}")
    body_end = offset + HEADER_BYTES + length
    body = data[offset + HEADER_BYTES : body_end]
    if crc32c(before, body) != crc:
        raise RecordInvalid("the record's checksum does not match", body_end)
    if data[body_end:end] != _TRAILERS[length % _ALIGNMENT]:
        raise RecordInvalid("the record's end mark is missing", body_end)
    if previous is not None and before != previous:
        raise RecordInvalid("the record does not follow the one before it: the checksum chain is broken", body_end)
    return Record(RecordType(kind), body, offset, end, crc, durable)


def pack(value: object) -> bytes:
    """Encode a record body. This is called from several threads, which must not share a `Packer` and its buffer."""
    packed: bytes = msgpack.Packer(buf_size=4096).pack(value)
    return packed


def encode_segment_header(head: SegmentHeader) -> bytes:
    return bytes(pack((FORMAT_VERSION, *head)))


def decode_segment_header(body: bytes) -> SegmentHeader:
    """Decode the body of a SEGMENT record. Raises ValueError or TypeError if it is malformed."""
    version, *rest = _unpack(body)
    if version != FORMAT_VERSION:
        raise ValueError(f"format version {version} is not supported; this release reads version {FORMAT_VERSION}")
    size_bytes, sequence, first_index, metadata, hard_state = rest
    return SegmentHeader(size_bytes, sequence, first_index, metadata, HardState(*hard_state))


def decode_save(body: bytes) -> tuple[HardState | None, list[Entry]]:
    """Decode the body of a SAVE record. Raises ValueError or TypeError if it is malformed."""
    hard_state, entries = _unpack(body)
    decoded = [Entry(term, index, EntryType(kind), data) for term, index, kind, data in entries]
    return None if hard_state is None else HardState(*hard_state), decoded


def decode_save_hard_state(body: bytes) -> HardState | None:
    """Decode only the hard state of a SAVE record. Raises ValueError or TypeError if it is malformed."""
    unpacker = msgpack.Unpacker(use_list=False, max_buffer_size=len(body))
    unpacker.feed(body)
    unpacker.read_array_header()
    hard_state = unpacker.unpack()
    return None if hard_state is None else HardState(*hard_state)


def decode_marker(body: bytes) -> tuple[WalSnapshot, HardState | None]:
    """Decode the body of a MARKER record. Raises ValueError or TypeError if it is malformed."""
    snapshot, hard_state = _unpack(body)
    return _to_snapshot(*snapshot), None if hard_state is None else HardState(*hard_state)


def decode_snapshot(body: bytes) -> WalSnapshot:
    """Decode the body of a snapshot file. Raises ValueError or TypeError if it is malformed."""
    return _to_snapshot(*_unpack(body))


def _to_snapshot(index: int, term: int, conf_state: Iterable[Any]) -> WalSnapshot:
    return WalSnapshot(index, term, ConfState(*conf_state))


def _unpack(body: bytes) -> Any:
    return msgpack.unpackb(body, use_list=False)
