"""The format of a continuous backup.

    DESTINATION/
      write-test[-N]           empty; shows whether a bucket supports conditional writes
      expiring-000001          generations up to this one may have been deleted, in whole or in part
      kept-000001              this one has expired, but stays because the source was replaced after it; it and
                               any earlier generations are restored only on request
      generation-000002/       one snapshot and the changes after it; independent of other generations
        claim-RANDOM.tmp       empty; only in a bucket without conditional writes (`claim.py`)
        manifest.json          written before the files below
        witness                evidence of a common history with the previous generation (`continuity.py`)
        history-000001         the identity of the source's history, at the start and after each change
        snapshot.db            an etcd snapshot; segments are already being written while it is uploaded
        snapshot.sha256        written after the snapshot, so that its loss is noticed
        000001.changes         a segment: a sequence of records
        000001.has-9-T-T-T     the `Summary` of a finished segment, so that a listing shows revisions and times
        000001.end-52113       the segment is finished and has this size, so that a missing or truncated one is noticed

    record = 8 bytes length | 4 bytes CRC-32 of the payload | 4 bytes CRC-32 of the previous 12 | payload

A payload is `Changes` or a `SourceHash`. If the backup is encrypted, the snapshot, the witness and each segment are
age files with the suffix `.age`.

Files never change, except that the last segment in an unencrypted directory grows and may end with a torn record. No
file refers to one that is created later, apart from the manifest to its snapshot. A tool that lists the files and then
copies them in any order therefore produces a valid backup.

Release 0.4.0 wrote no summaries, and a crash can skip one. Such a segment is read instead.

Format 1 has no `end`, `sha256` or `expiring` files. Its manifest was rewritten with the sizes of the segments.
"""

import errno
import hashlib
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from io import BufferedIOBase
from struct import Struct
from typing import Final, Literal, NamedTuple
from zlib import crc32

import msgspec

from trioetcd.storage.changes import Changes, encode_changes
from trioetcd.tools.backup.stores import Outage
from trioetcd.tools.standby.snapshots import Position

MANIFEST: Final = "manifest.json"
DIGEST: Final = "snapshot.sha256"
_HEADER: Final = Struct(">QI")
_HEADER_BYTES: Final = _HEADER.size + 4
_UNREADABLE_ERRNOS: Final = frozenset({errno.EACCES, errno.EPERM, errno.EIO, errno.EBADMSG, errno.EISDIR})
"""Errors that concern the file, unlike a lack of descriptors or of temporary space."""


class BackupError(Exception):
    """A backup is damaged or does not contain the requested state."""


class MissingFile(BackupError):
    """A file was lost, or deleted with its generation."""


class Unreadable(BackupError):
    """The store refused or failed to read a file, which may be intact."""


class WrongKey(BackupError):
    """The private key is missing, or belongs to another recipient."""


@contextmanager
def reading(location: str) -> Iterator[None]:
    """Raise `BackupError` if the block finds a file missing or unreadable. An outage says nothing about the file."""
    try:
        yield
    except FileNotFoundError as error:
        raise MissingFile(f"{location} is missing") from error
    except OSError as error:
        if isinstance(error, Outage) or error.errno not in _UNREADABLE_ERRNOS:
            raise
        raise Unreadable(f"{location} cannot be read ({error.strerror})") from error


class Manifest(msgspec.Struct, omit_defaults=True):
    format: Literal[1, 2]
    source_id: int
    history: int
    """Equal in generations that were recorded without a break, in which a revision number has one meaning."""
    created_ms: int
    """When the snapshot download finished."""
    position: Position
    """If the backup is encrypted, the checksum is 0: it would confirm guesses about the revision's values."""
    is_encrypted: bool = False
    source_history: bytes = b""
    previous: int = 0
    """After a break, the generation with which the source was compared. The two flags are the proven results."""
    is_continuation: bool = False
    is_replacement: bool = False
    has_summaries: bool = False
    has_witness: bool = False
    segment_bytes: list[int] = []
    """Only in format 1. The last segment may have grown since."""

    @property
    def snapshot_name(self) -> str:
        return "snapshot.db.age" if self.is_encrypted else "snapshot.db"

    @property
    def witness_name(self) -> str:
        return "witness.age" if self.is_encrypted else "witness"

    def segment_name(self, number: int) -> str:
        return f"{number:06}.changes.age" if self.is_encrypted else f"{number:06}.changes"


class SourceHash(NamedTuple):
    """The source's HashKV. The preceding records include its revision, and their last compaction is the source's."""

    revision: int
    hash: int


type Record = Changes | SourceHash
_decode_record: Final = msgspec.msgpack.Decoder(Record).decode


class Summary(NamedTuple):
    """The revisions and times of consecutive records. Any field is 0 if it is unknown."""

    revision: int = 0
    """The last revision in or before these records."""
    synced_ms: int = 0
    earliest_ms: int = 0
    """0 if any change was recorded while the clock was in doubt."""
    latest_ms: int = 0

    @classmethod
    def of(cls, changes: Changes) -> Summary:
        revision = changes.revisions[-1].number if changes.revisions else 0
        return cls(revision, changes.synced_ms, changes.observed_ms, changes.observed_ms)

    def after(self, earlier: Summary | None) -> Summary:
        if earlier is None:
            return self
        return Summary(
            self.revision or earlier.revision,
            self.synced_ms or earlier.synced_ms,
            min(self.earliest_ms, earlier.earliest_ms),
            max(self.latest_ms, earlier.latest_ms),
        )

    def file_name(self, segment: int) -> str:
        return f"{segment:06}.has-{'-'.join(map(str, self))}"


def encode_record(record: Record) -> bytes:
    payload = encode_changes(record)
    return _with_checksum(_HEADER.pack(len(payload), crc32(payload))) + payload


def _with_checksum(header: bytes) -> bytes:
    return header + crc32(header).to_bytes(4, "big")


def format_time(milliseconds: int) -> str:
    return datetime.fromtimestamp(milliseconds / 1000, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def generation_name(number: int) -> str:
    return f"generation-{number:06}"


def history_name(number: int) -> str:
    return f"history-{number:06}"


def digest_line(file: BufferedIOBase, name: str) -> bytes:
    """Return a file's checksum in the format of `sha256sum`."""
    file.seek(0)
    return f"{hashlib.file_digest(file, 'sha256').hexdigest()}  {name}\n".encode()


def numbers_in(pattern: str, names: Iterable[str]) -> list[tuple[int, ...]]:
    """Return the groups of the names that match, as sorted integers."""
    return sorted(tuple(map(int, match.groups())) for match in map(re.compile(pattern).fullmatch, names) if match)


def read_record(data: bytes, offset: int) -> tuple[Record | None, int]:
    """Return the record, or None if it is torn, and the offset at which it would end. Raises `msgspec.DecodeError`."""
    start = offset + _HEADER_BYTES
    header = data[offset : offset + _HEADER.size]
    if start > len(data) or data[offset:start] != _with_checksum(header):
        return None, start
    length, checksum = _HEADER.unpack(header)
    payload = data[start : start + length]
    return _decode_record(payload) if (len(payload), crc32(payload)) == (length, checksum) else None, start + length
