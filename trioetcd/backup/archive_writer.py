"""Writes and deletes the generations of a continuous backup. All functions in this module block.

A write that raises `OSError` may or may not have happened, and may be repeated.
"""

from __future__ import annotations

from io import BufferedIOBase, BytesIO
from typing import Final, Self

import msgspec

from trioetcd.backup.archive import (
    DIGEST,
    MANIFEST,
    Archive,
    BackupError,
    Generation,
    Manifest,
    MissingFile,
    digest_line,
    generation_name,
)
from trioetcd.backup.stores import Cipher, Store
from trioetcd.backup.stores.directory import Directory
from trioetcd.log import Logger
from trioetcd.standby.snapshots import Position
from trioetcd.storage.changes import Changes

SEGMENT_BYTES: Final = 64 << 20
_COPY_MS: Final = 3_600_000
"""How early a deletion is announced. A copy of the backup that takes longer may appear to have lost files."""


class GenerationWriter:
    """Adds files to one generation. It never modifies the records of an earlier writer."""

    def __init__(
        self, store: Store, number: int, manifest: Manifest, *, encrypt: Cipher | None, segment_bytes: int
    ) -> None:
        self.name = generation_name(number)
        self.manifest = manifest
        self._store = store
        self._encrypt = encrypt
        self._segment_bytes = segment_bytes
        self._segment = self._size_bytes = 0  # the number and size of the last segment
        self._room_bytes = 0  # how much more may be appended to it
        self._is_finished = True  # its size has been recorded
        self._may_be_torn = False  # its size must be recorded before the next segment is created
        self._encrypted = b""  # kept for a retry, because encryption is randomized

    @classmethod
    def resume(cls, store: Store, generation: Generation, *, segment_bytes: int) -> tuple[Self, Position]:
        """Verify an unencrypted generation. Return a writer that continues it, and the position of its last record."""
        generation.check_snapshot()
        position = generation.manifest.position
        for record in generation.records():
            if isinstance(record, Changes):
                position = position.after(record)
        writer = cls(store, generation.number, generation.manifest, encrypt=None, segment_bytes=segment_bytes)
        writer._segment = generation.segment_count
        if writer._segment and writer._segment not in generation.end_bytes:
            writer._size_bytes, writer._is_finished, writer._may_be_torn = generation.valid_bytes, False, True
        return writer, position

    def write_manifest(self) -> None:
        self._create(MANIFEST, msgspec.json.encode(self.manifest))

    def write_snapshot(self, staged: BufferedIOBase) -> None:
        name = self.manifest.snapshot_name
        self._store.put(f"{self.name}/{name}", staged)
        self._create(DIGEST, digest_line(staged, name))

    def write_records(self, data: bytes) -> None:
        """Store encoded records. After an error, the next call must pass the same data."""
        store = self._store
        if self._encrypt is not None:
            if not self._encrypted:
                self._encrypt(BytesIO(data), encrypted := BytesIO())
                self._encrypted = encrypted.getvalue()
            data = self._encrypted
        if isinstance(store, Directory) and self._room_bytes > 0:
            store.append(self._segment_path(), self._size_bytes, data)
            self._size_bytes += len(data)
            self._room_bytes -= len(data)
            return
        if self._may_be_torn:
            self.finish_segment()
        self._create(self.manifest.segment_name(self._segment + 1), data)
        self._segment, self._size_bytes, self._is_finished, self._encrypted = self._segment + 1, len(data), False, b""
        # Objects and age files cannot grow. Appending saves a directory from holding a file for every write.
        self._may_be_torn = isinstance(store, Directory) and self._encrypt is None
        self._room_bytes = self._segment_bytes - len(data) if self._may_be_torn else 0

    def finish_segment(self) -> None:
        """Record the size of the last segment."""
        self._room_bytes = 0
        if self._is_finished:
            return
        if isinstance(self._store, Directory):  # a killed writer may not have synced its last record
            self._store.append(self._segment_path(), self._size_bytes, b"")
        self._create(f"{self._segment:06}.end-{self._size_bytes}", b"")
        self._is_finished = True

    def _segment_path(self) -> str:
        return f"{self.name}/{self.manifest.segment_name(self._segment)}"

    def _create(self, name: str, data: bytes) -> None:
        try:
            self._store.create(f"{self.name}/{name}", data)
        except FileExistsError as error:
            raise BackupError(
                f"another process has written {error.filename}: run only one backup per destination"
            ) from error


def delete_expired(store: Store, *, oldest_ms: float, log: Logger) -> None:
    """Delete the generations before the newest intact snapshot that was created before `oldest_ms`."""
    archive = Archive(store)
    numbers, marks = archive.numbers(), archive.expiry_marks()
    old: list[Generation] = []
    for number in numbers[1:]:
        try:
            generation = Generation(archive, number)
        except BackupError as error:
            if not (isinstance(error, MissingFile) and archive.is_expiring(number)):
                log.error("a generation is damaged", error=str(error))
            continue
        if generation.manifest.created_ms > oldest_ms + _COPY_MS:
            break
        if generation.is_complete:
            old.append(generation)
    if old and old[-1].number - 1 not in marks:
        store.create(f"expiring-{old[-1].number - 1:06}", b"")
    for generation in reversed(old):
        if generation.manifest.created_ms > oldest_ms:
            continue
        try:
            generation.check_snapshot()
        except BackupError as error:
            log.error("a generation is damaged", error=str(error))
            continue
        for number in numbers[: numbers.index(generation.number)]:
            store.delete_folder(generation_name(number))
            log.info("deleted an expired generation", path=store.locate(generation_name(number)))
        for mark in marks:
            if mark < numbers[0]:
                store.delete(f"expiring-{mark:06}")
        return
