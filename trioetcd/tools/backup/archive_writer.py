"""Writes the generations of a continuous backup. All functions in this module block.

A write that raises `OSError` may or may not have happened, and may be repeated.
"""

import os
from io import BufferedIOBase, BytesIO
from typing import Final, Self

import msgspec

from trioetcd.storage.changes import Changes, Revision
from trioetcd.storage.identity.history import History, encode_history
from trioetcd.tools.backup.archive import (
    DIGEST,
    MANIFEST,
    BackupError,
    Manifest,
    Summary,
    digest_line,
    generation_name,
    history_name,
    numbers_in,
)
from trioetcd.tools.backup.audit import Audit
from trioetcd.tools.backup.generation import Generation
from trioetcd.tools.backup.stores import Cipher, Store
from trioetcd.tools.backup.stores.directory import Directory
from trioetcd.tools.standby.snapshots import Position

SEGMENT_BYTES: Final = 64 << 20


class GenerationWriter:
    """Adds files to one generation. It never modifies the records of an earlier writer."""

    def __init__(
        self, store: Store, number: int, manifest: Manifest, *, encrypt: Cipher | None, segment_bytes: int
    ) -> None:
        self.number = number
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
        self._summary: Summary | None = None  # of the last segment, until it is stored
        self._history_count = 0
        self._written = {MANIFEST: len(msgspec.json.encode(manifest))}  # the sizes of the files that a restore needs
        self._audit = Audit(store, self.name)

    @property
    def segment_count(self) -> int:
        return self._segment

    @classmethod
    def resume(cls, store: Store, generation: Generation, *, segment_bytes: int) -> tuple[Self, Position]:
        """Verify an unencrypted generation. Return a writer that continues it, and the position of its last record."""
        sizes, manifest = store.sizes(generation.name), generation.manifest
        generation.check_snapshot()
        position = manifest.position
        summary = None
        for place, record in generation.records():
            if isinstance(record, Changes):
                position = position.after(record)
                if place.segment == generation.segment_count:
                    summary = Summary.of(record)._replace(revision=position.revision).after(summary)
        writer = cls(store, generation.number, manifest, encrypt=None, segment_bytes=segment_bytes)
        needed = (MANIFEST, manifest.snapshot_name, *map(manifest.segment_name, range(1, generation.segment_count + 1)))
        writer._written = {name: sizes[name] for name in needed if name in sizes}
        writer._segment = generation.segment_count
        writer._summary = None if writer._segment in generation.summaries else summary
        (writer._history_count,) = max(numbers_in(r"history-(\d+)", generation.names), default=(0,))
        if writer._segment and writer._segment not in generation.end_bytes:
            writer._size_bytes, writer._is_finished, writer._may_be_torn = generation.valid_bytes, False, True
        return writer, position

    def check(self) -> None:
        """Raise `BackupError` if the store has lost a file. This may run in one thread while another writes."""
        self._audit.check(self._written.copy())

    def write_manifest(self) -> None:
        self._create(MANIFEST, msgspec.json.encode(self.manifest))

    def write_witness(self, witness: Revision) -> None:
        self._create(self.manifest.witness_name, self._sealed(msgspec.msgpack.encode(witness)))
        self._encrypted = b""

    def write_history(self, history: History) -> None:
        self._create(history_name(self._history_count + 1), encode_history(history))
        self._history_count += 1

    def write_snapshot(self, staged: BufferedIOBase) -> None:
        name = self.manifest.snapshot_name
        self._store.put(f"{self.name}/{name}", staged)
        self._create(DIGEST, digest_line(staged, name))
        self._written[name] = staged.seek(0, os.SEEK_END)

    def write_records(self, data: bytes, summary: Summary) -> None:
        """Store encoded records. After an error, the next call must pass the same data."""
        store, data = self._store, self._sealed(data)
        if isinstance(store, Directory) and self._room_bytes > 0:
            store.append(self._segment_path(), self._size_bytes, data)
            self._size_bytes += len(data)
            self._room_bytes -= len(data)
            self._written[self.manifest.segment_name(self._segment)] = self._size_bytes
            self._summary = summary.after(self._summary)
            return
        if self._may_be_torn:
            self.finish_segment()
        self._write_summary()
        # Objects and age files cannot grow. Appending saves a directory from holding a file for every write.
        can_grow = isinstance(store, Directory) and self._encrypt is None
        self._create(self.manifest.segment_name(self._segment + 1), data)
        if not can_grow:
            self._create(summary.file_name(self._segment + 1), b"")
        self._segment, self._size_bytes, self._is_finished, self._encrypted = self._segment + 1, len(data), False, b""
        self._written[self.manifest.segment_name(self._segment)] = self._size_bytes
        self._may_be_torn, self._summary = can_grow, summary if can_grow else None
        self._room_bytes = self._segment_bytes - len(data) if can_grow else 0

    def finish_segment(self) -> None:
        """Record the size and the summary of the last segment."""
        self._room_bytes = 0
        if not self._is_finished:
            if isinstance(self._store, Directory):  # a killed writer may not have synced its last record
                self._store.append(self._segment_path(), self._size_bytes, b"")
            self._create(f"{self._segment:06}.end-{self._size_bytes}", b"")
            self._is_finished = True
        self._write_summary()

    def _write_summary(self) -> None:
        if self._summary is not None:
            self._create(self._summary.file_name(self._segment), b"")
            self._summary = None

    def _sealed(self, data: bytes) -> bytes:
        if self._encrypt is not None and not self._encrypted:
            self._encrypt(BytesIO(data), encrypted := BytesIO())
            self._encrypted = encrypted.getvalue()
        return self._encrypted or data

    def _segment_path(self) -> str:
        return f"{self.name}/{self.manifest.segment_name(self._segment)}"

    def _create(self, name: str, data: bytes) -> None:
        try:
            self._store.create(f"{self.name}/{name}", data)
        except FileExistsError as error:
            raise BackupError(
                f"another process has written {error.filename}: run only one backup per destination"
            ) from error
