"""The file format of a continuous backup. All functions in this module block.

    DIRECTORY/
      generation-000001/     one snapshot and the changes after it; independent of other generations
        manifest.json        lists the segments, so that a missing or truncated one is noticed
        snapshot.db          an etcd snapshot
        000001.changes       a segment: a sequence of records

    record = 8 bytes length | 4 bytes CRC-32 of the payload | 4 bytes CRC-32 of the previous 12 | payload (`Changes`)

Each record is synced before the next is written. The manifest records each segment's size; only the last segment can
grow after that. A torn record is tolerated only beyond the recorded size.
"""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from struct import Struct
from typing import Final, Literal
from zlib import crc32

import msgspec

from trioetcd.standby.snapshots import Position, read_position
from trioetcd.storage.changes import Changes, decode_changes, encode_changes
from trioetcd.storage.etcd_files.bolt_format import BoltDamage
from trioetcd.storage.filesystem import OsFileSystem, replace_file

SNAPSHOT: Final = "snapshot.db"
SEGMENT_BYTES: Final = 64 << 20
_MANIFEST: Final = "manifest.json"
_MANIFEST_INTERVAL_MS: Final = 10_000
_HEADER: Final = Struct(">QI")
_HEADER_BYTES: Final = _HEADER.size + 4
_FS: Final = OsFileSystem()


class BackupError(Exception):
    """A backup is damaged or does not contain the requested state."""


class Manifest(msgspec.Struct):
    format: Literal[1]
    source_id: int
    history: int
    """Equal in generations that were recorded without a break, in which a revision number has one meaning."""
    created_ms: int
    """When the snapshot download finished."""
    position: Position
    segment_bytes: list[int]


def format_time(milliseconds: int) -> str:
    return datetime.fromtimestamp(milliseconds / 1000, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def generation_paths(directory: Path) -> list[Path]:
    """List the generations, oldest first."""
    return sorted((path for path in directory.iterdir() if re.fullmatch(r"generation-\d+", path.name)), key=number_of)


def number_of(path: Path) -> int:
    return int(path.name.removeprefix("generation-"))


def staging_path(directory: Path) -> Path:
    """Return an unused path for building or deleting a generation, so that a crash never leaves a partial one."""
    path = directory / "generation.tmp"
    if path.exists():
        shutil.rmtree(path)
    return path


class Generation:
    """One generation. Raises `BackupError`, naming the file, for anything missing or damaged."""

    def __init__(self, path: Path) -> None:
        self.path = path
        try:
            self.manifest = msgspec.json.decode((path / _MANIFEST).read_bytes(), type=Manifest)
        except (FileNotFoundError, UnicodeDecodeError, msgspec.DecodeError) as error:
            raise BackupError(f"{path / _MANIFEST} is missing or damaged: {error}") from error

    @classmethod
    def publish(cls, staged: Path, *, source_id: int, history: int | None, created_ms: int) -> Generation:
        """Publish a staged snapshot as the next generation. A `history` of None starts a new history."""
        number = max(map(number_of, generation_paths(staged.parent)), default=0) + 1
        manifest = Manifest(1, source_id, history or number, created_ms, read_position(staged / SNAPSHOT), [])
        with closing(_FS.open(staged / SNAPSHOT)) as file:
            file.sync()
        replace_file(_FS, staged / _MANIFEST, msgspec.json.encode(manifest))
        path = staged.rename(staged.with_name(f"generation-{number:06}"))
        _FS.sync_directory(path.parent)
        return cls(path)

    def check_snapshot(self) -> None:
        path = self.path / SNAPSHOT
        try:
            position = read_position(path)
        except (FileNotFoundError, BoltDamage) as error:
            raise BackupError(f"{path} is missing or damaged, so this generation cannot be restored") from error
        if position != self.manifest.position:
            raise BackupError(f"{path} does not match {_MANIFEST}, so this generation cannot be restored")

    def segment_path(self, number: int) -> Path:
        return self.path / f"{number:06}.changes"

    def changes(self) -> Iterator[Changes]:
        """Yield the batches in order. This also updates the in-memory manifest with the last segment's valid size."""
        revision = self.manifest.position.revision
        for number in range(1, len(self.manifest.segment_bytes) + 1):
            try:
                for payload in self._records(number):
                    changes = decode_changes(payload)
                    if changes.revisions and changes.revisions[0].number != revision + 1:
                        raise BackupError(f"it continues with revision {changes.revisions[0].number}")
                    revision += len(changes.revisions)
                    yield changes
            except (FileNotFoundError, BackupError, msgspec.DecodeError) as error:
                problem = "is missing" if isinstance(error, FileNotFoundError) else f"is damaged ({error})"
                raise BackupError(
                    f"{self.segment_path(number)} {problem}; the last restorable revision before it is {revision}"
                ) from error

    def _records(self, number: int) -> Iterator[bytes]:
        sizes = self.manifest.segment_bytes
        data, offset = self.segment_path(number).read_bytes(), 0
        while offset < sizes[number - 1] or number == len(sizes):
            start = end = offset + _HEADER_BYTES
            header = data[offset : offset + _HEADER.size]
            if start <= len(data) and data[offset:start] == _with_checksum(header):
                length, checksum = _HEADER.unpack(header)
                end += length
                if end <= len(data) and crc32(payload := data[start:end]) == checksum:
                    yield payload
                    offset = end
                    continue
            if offset < sizes[number - 1] or data[end:].strip(b"\0"):
                raise BackupError(f"invalid or truncated record at byte {offset}")
            sizes[-1] = offset
            return


class SegmentWriter:
    """Appends to a generation after verifying its segments. It never modifies the segments of an earlier writer."""

    def __init__(self, generation: Generation, segment_bytes: int = SEGMENT_BYTES) -> None:
        self.generation = generation
        self.position = generation.manifest.position
        for changes in generation.changes():
            self.position = self.position.after(changes)
        self._sizes = generation.manifest.segment_bytes
        if self._sizes:  # a killed writer may not have synced its last record
            with closing(_FS.open(generation.segment_path(len(self._sizes)))) as file:
                file.sync()
        self._segment_bytes = segment_bytes
        self._has_segment = False
        self._saved_ms = 0

    def append(self, changes: Changes) -> None:
        sizes = self._sizes
        if not self._has_segment or sizes[-1] >= self._segment_bytes:
            replace_file(_FS, self.generation.segment_path(len(sizes) + 1), b"")
            sizes.append(0)
            self.save_manifest()
            self._has_segment = True
        payload = encode_changes(changes)
        record = _with_checksum(_HEADER.pack(len(payload), crc32(payload))) + payload
        with closing(_FS.open(self.generation.segment_path(len(sizes)))) as file:
            file.write(sizes[-1], record)
            file.sync()
        sizes[-1] += len(record)
        self.position = self.position.after(changes)
        if abs(changes.observed_ms - self._saved_ms) >= _MANIFEST_INTERVAL_MS:
            self.save_manifest()
            self._saved_ms = changes.observed_ms

    def save_manifest(self) -> None:
        replace_file(_FS, self.generation.path / _MANIFEST, msgspec.json.encode(self.generation.manifest))


def _with_checksum(header: bytes) -> bytes:
    return header + crc32(header).to_bytes(4, "big")
