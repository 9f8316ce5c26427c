"""The format of a continuous backup, and how to read it. All functions in this module block.

    DESTINATION/
      expiring-000001          generations up to this one may have been deleted, in whole or in part
      generation-000002/       one snapshot and the changes after it; independent of other generations
        manifest.json          written first
        snapshot.db            an etcd snapshot; segments are already being written while it is uploaded
        snapshot.sha256        written after the snapshot, so that its loss is noticed
        000001.changes         a segment: a sequence of records
        000001.end-52113       the segment is finished and has this size, so that a missing or truncated one is noticed

    record = 8 bytes length | 4 bytes CRC-32 of the payload | 4 bytes CRC-32 of the previous 12 | payload

A payload is `Changes` or a `SourceHash`. If the backup is encrypted, the snapshot and each segment are age files with
the suffix `.age`.

Files never change, except that the last segment in an unencrypted directory grows and may end with a torn record. No
file refers to one that is created later, apart from the manifest to its snapshot. A tool that lists the files and then
copies them in any order therefore produces a valid backup.

Format 1 has no `end`, `sha256` or `expiring` files. Its manifest was rewritten with the sizes of the segments.
"""

from __future__ import annotations

import hashlib
import re
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from io import BufferedIOBase, BytesIO
from pathlib import Path
from struct import Struct
from typing import Final, Literal, NamedTuple
from zlib import crc32

import msgspec

from trioetcd.backup.stores import Cipher, DecryptionFailed, Store
from trioetcd.standby.snapshots import Position, read_position
from trioetcd.storage.changes import Changes, encode_changes
from trioetcd.storage.etcd_files.bolt_format import BoltDamage
from trioetcd.storage.filesystem import TEMPORARY_SUFFIX

MANIFEST: Final = "manifest.json"
DIGEST: Final = "snapshot.sha256"
_HEADER: Final = Struct(">QI")
_HEADER_BYTES: Final = _HEADER.size + 4


class BackupError(Exception):
    """A backup is damaged or does not contain the requested state."""


class MissingFile(BackupError):
    """A file was lost, or deleted with its generation."""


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
    is_replacement: bool = False
    """The source was found not to continue the previous generation's history."""
    segment_bytes: list[int] = []
    """Only in format 1. The last segment may have grown since."""

    @property
    def snapshot_name(self) -> str:
        return "snapshot.db.age" if self.is_encrypted else "snapshot.db"

    def segment_name(self, number: int) -> str:
        return f"{number:06}.changes.age" if self.is_encrypted else f"{number:06}.changes"


class SourceHash(NamedTuple):
    """The source's HashKV. The preceding records include its revision, and their last compaction is the source's."""

    revision: int
    hash: int


Record = Changes | SourceHash
_decode_record: Final = msgspec.msgpack.Decoder(Record).decode


def encode_record(record: Record) -> bytes:
    payload = encode_changes(record)
    return _with_checksum(_HEADER.pack(len(payload), crc32(payload))) + payload


def _with_checksum(header: bytes) -> bytes:
    return header + crc32(header).to_bytes(4, "big")


def format_time(milliseconds: int) -> str:
    return datetime.fromtimestamp(milliseconds / 1000, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def generation_name(number: int) -> str:
    return f"generation-{number:06}"


def path_of(file: BufferedIOBase) -> Path:
    """Return a path for an open file. Temporary files have no name, so that a killed process leaves no data behind."""
    file.seek(0)
    return Path(f"/dev/fd/{file.fileno()}")


def digest_line(file: BufferedIOBase, name: str) -> bytes:
    """Return a file's checksum in the format of `sha256sum`."""
    file.seek(0)
    return f"{hashlib.file_digest(file, 'sha256').hexdigest()}  {name}\n".encode()


def _numbers(pattern: str, names: list[str]) -> list[tuple[int, ...]]:
    return sorted(tuple(map(int, match.groups())) for name in names if (match := re.fullmatch(pattern, name)))


class Archive(NamedTuple):
    """A backup, and the private keys to read it if it is encrypted."""

    store: Store
    decrypt: Cipher | None = None

    def numbers(self) -> list[int]:
        """List the generations, oldest first."""
        numbers = [number for (number,) in _numbers(r"generation-(\d+)", self.store.list())]
        if numbers and all(name.endswith(TEMPORARY_SUFFIX) for name in self.store.list(generation_name(numbers[-1]))):
            numbers.pop()  # its manifest has not been written yet
        return numbers

    def expiry_marks(self) -> list[int]:
        return [number for (number,) in _numbers(r"expiring-(\d+)", self.store.list())]

    def is_expiring(self, number: int) -> bool:
        return any(number <= mark for mark in self.expiry_marks())


class Generation:
    """The files that a generation had when it was opened. Raises `BackupError`, naming a missing or damaged file."""

    def __init__(self, archive: Archive, number: int) -> None:
        self.number = number
        self.name = generation_name(number)
        self._store, self._decrypt = archive
        self._names = self._store.list(self.name)
        with self._open(MANIFEST) as file:
            try:
                self.manifest = manifest = msgspec.json.decode(file.read(), type=Manifest)
            except (UnicodeDecodeError, msgspec.DecodeError) as error:
                raise BackupError(f"{self._locate(MANIFEST)} is damaged: {error}") from error
        self.end_bytes = dict(enumerate(manifest.segment_bytes[:-1], 1))
        """The sizes of the finished segments, by number."""
        self.end_bytes |= {end[0]: end[1] for end in _numbers(r"(\d+)\.end-(\d+)", self._names)}
        self.segment_count = len(manifest.segment_bytes)
        if not self.segment_count or self.segment_count in self.end_bytes:  # otherwise a format 1 writer was the last
            segments = _numbers(r"(\d+)\.changes(?:\.age)?", self._names)
            self.segment_count = max([0, *self.end_bytes, *(number for (number,) in segments)])
        self.valid_bytes = 0
        """The size of the intact records in the segment that was read last."""

    @property
    def is_complete(self) -> bool:
        """False if the upload of the snapshot is in progress or was abandoned."""
        return self.manifest.format == 1 or DIGEST in self._names or self.manifest.snapshot_name in self._names

    def check_snapshot(self) -> None:
        """Check the snapshot. Without a private key, an encrypted one is only compared with its stored checksum."""
        name = self.manifest.snapshot_name
        if self.manifest.is_encrypted and self._decrypt is None:
            with self._open(name) as file, self._open(DIGEST) as expected:
                if digest_line(file, name) != expected.read():
                    raise BackupError(f"{self._locate(name)} does not match {DIGEST}")
            return
        with self.snapshot() as path:
            position = read_position(path)
        if (position._replace(checksum=0) if self.manifest.is_encrypted else position) != self.manifest.position:
            raise BackupError(f"{self._locate(name)} does not match {MANIFEST}, so this generation cannot be restored")

    @contextmanager
    def snapshot(self) -> Iterator[Path]:
        """Provide the decrypted snapshot. A `BoltDamage` in the block is reported under the snapshot's name."""
        name = self.manifest.snapshot_name
        with ExitStack() as stack:
            file = stack.enter_context(self._open(name))
            if self.manifest.is_encrypted:
                with file:
                    file = self._decrypted(name, file, stack.enter_context(tempfile.TemporaryFile()))
            try:
                yield path_of(file)
            except BoltDamage as error:
                raise BackupError(f"{self._locate(name)} is damaged, so this generation cannot be restored") from error

    def records(self) -> Iterator[Record]:
        """Yield the records in order."""
        revision = self.manifest.position.revision
        for number in range(1, self.segment_count + 1):
            try:
                for record in self.segment(number):
                    if isinstance(record, Changes) and record.revisions:
                        if (first := record.revisions[0].number) != revision + 1:
                            raise self._damaged_segment(number, f"it continues with revision {first}")
                        revision += len(record.revisions)
                    yield record
            except BackupError as error:
                raise type(error)(f"{error}; the last restorable revision before it is {revision}") from error

    def segment(self, number: int) -> Iterator[Record]:
        manifest = self.manifest
        name = manifest.segment_name(number)
        with self._open(name) as file:
            data = file.read()
        is_growing = False
        if manifest.is_encrypted:
            data = self._decrypted(name, BytesIO(data), BytesIO()).read()
            required_bytes = len(data)
        elif number in self.end_bytes:
            required_bytes = self.end_bytes[number]
        elif is_growing := number == self.segment_count:
            required_bytes = manifest.segment_bytes[-1] if number == len(manifest.segment_bytes) else 0
        else:
            required_bytes = max(len(data), 1)
        self.valid_bytes = offset = 0
        while offset < required_bytes or is_growing:
            payload, end = _read_record(data, offset)
            if payload is None:
                if offset < required_bytes or data[end:].strip(b"\0"):
                    raise self._damaged_segment(number, f"invalid or truncated record at byte {offset}")
                return
            try:
                record = _decode_record(payload)
            except msgspec.DecodeError as error:
                raise self._damaged_segment(number, str(error)) from error
            self.valid_bytes = offset = end
            yield record

    def _damaged_segment(self, number: int, reason: str) -> BackupError:
        return BackupError(f"{self._locate(self.manifest.segment_name(number))} is damaged ({reason})")

    def _open(self, name: str) -> BufferedIOBase:
        try:
            return self._store.open(f"{self.name}/{name}")
        except FileNotFoundError as error:
            raise MissingFile(f"{self._locate(name)} is missing") from error

    def _decrypted(self, name: str, source: BufferedIOBase, target: BufferedIOBase) -> BufferedIOBase:
        if self._decrypt is None:
            raise BackupError(f"{self._locate(name)} is encrypted: pass the private key with --identity")
        try:
            self._decrypt(source, target)
        except DecryptionFailed as error:
            raise BackupError(f"{self._locate(name)} is damaged or needs another --identity ({error})") from error
        target.seek(0)
        return target

    def _locate(self, name: str) -> str:
        return self._store.locate(f"{self.name}/{name}")


def _read_record(data: bytes, offset: int) -> tuple[bytes | None, int]:
    """Return the payload, or None if the record is invalid, and the offset at which the record would end."""
    start = offset + _HEADER_BYTES
    header = data[offset : offset + _HEADER.size]
    if start > len(data) or data[offset:start] != _with_checksum(header):
        return None, start
    length, checksum = _HEADER.unpack(header)
    payload = data[start : start + length]
    return payload if (len(payload), crc32(payload)) == (length, checksum) else None, start + length
