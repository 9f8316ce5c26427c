"""Reads snapshot files in the legacy format. Current snapshots use etcd's database format (see `etcd_files`).

    engine stream (engine/transfer.py)    has its own checksums and end marker
    zero padding to a 512-byte boundary   absent in the oldest files
    SHA-256 of the above                  32 bytes; may be missing if the save was interrupted

Verify a file with `summarize` before restoring it with `read_stream`.
"""

from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple

import google_crc32c

from trioetcd.storage.engine.transfer import STREAM_MAGIC, TransferDamage, TransferReader
from trioetcd.storage.mvcc.revision import main_of, revision_of_record
from trioetcd.storage.schema import REVISION_PREFIX

DIGEST_BYTES: Final = 32
_READ_BYTES: Final = 1 << 20


class BackupDamage(Exception):
    """A snapshot file is corrupt or incomplete."""

    def __init__(self, path: Path, reason: str) -> None:
        super().__init__(f"{path} cannot be used: {reason}")


class BackupSummary(NamedTuple):
    """Statistics for a snapshot file.

    `hash` and `total_keys` cover all engine records, and `revision` is the latest revision. `size_bytes` is the file
    size, and `stream_bytes` excludes the trailing SHA-256.
    """

    hash: int
    revision: int
    total_keys: int
    size_bytes: int
    stream_bytes: int


def is_former(path: Path) -> bool:
    """Return whether the file starts with the legacy format's magic bytes. Raises OSError."""
    with path.open("rb") as file:
        return file.read(len(STREAM_MAGIC)) == STREAM_MAGIC


def summarize(path: Path, *, check_hash: bool = True) -> BackupSummary:
    """Verify an entire snapshot file and return its statistics. Raises `BackupDamage` or `OSError`.

    If `check_hash` is false, the trailing SHA-256 is ignored, but the stream's own checksums are still verified.
    """
    size_bytes = path.stat().st_size
    counter, digest = _Counter(), sha256()
    try:
        for data in read_stream(path, size_bytes - DIGEST_BYTES):
            digest.update(data)
            counter.take(data)
        with path.open("rb") as file:
            file.seek(max(size_bytes - DIGEST_BYTES, 0))
            trailer = file.read()
        if not counter.is_complete:
            counter.take(trailer)  # without a SHA-256, these bytes complete the stream
            trailer = b""
    except TransferDamage as damage:
        raise BackupDamage(path, f"{damage}; take a new snapshot") from damage
    if not counter.is_complete:
        raise BackupDamage(path, "the file is truncated; take a new snapshot")
    if check_hash:
        _check_digest(path, trailer, digest.digest())
    return BackupSummary(counter.crc, counter.revision, counter.pairs, size_bytes, size_bytes - len(trailer))


def read_stream(path: Path, stream_bytes: int) -> Iterator[bytes]:
    """Yield the first `stream_bytes` bytes of a file in chunks."""
    with path.open("rb") as file:
        left = stream_bytes
        while left > 0 and (data := file.read(min(_READ_BYTES, left))):
            left -= len(data)
            yield data


def read_pairs(path: Path, stream_bytes: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield the snapshot's engine records in key order."""
    reader = TransferReader()
    for data in read_stream(path, stream_bytes):
        for pairs in reader.feed(data):
            yield from pairs


class _Counter:
    """Accumulates statistics while parsing a stream."""

    def __init__(self) -> None:
        self.crc = self.revision = self.pairs = 0
        self._reader = TransferReader()

    @property
    def is_complete(self) -> bool:
        return self._reader.total is not None

    def take(self, data: bytes) -> None:
        for pairs in self._reader.feed(data):
            for key, value in pairs:
                self.crc = google_crc32c.extend(google_crc32c.extend(self.crc, key), value)
            self.pairs += len(pairs)
            records = [key for key, _ in pairs if key.startswith(REVISION_PREFIX)]
            if records:
                self.revision = main_of(revision_of_record(records[-1]))


def _check_digest(path: Path, trailer: bytes, digest: bytes) -> None:
    if not trailer:
        raise BackupDamage(path, "its trailing SHA-256 is missing; take a new snapshot or pass --skip-hash-check")
    if trailer != digest:
        raise BackupDamage(path, f"its SHA-256 is {digest.hex()}, expected {trailer.hex()}; take a new snapshot")
