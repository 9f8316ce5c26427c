"""The backup stream that `etcdctl snapshot save` writes to a file.

    32 KiB blobs    an etcd database (`storage.etcd_files`) with the state at the time of the call
    final blob      the 32-byte SHA-256 digest of the database

Each response reports the remaining bytes, and the first page refers to the last. The pages are therefore generated
twice, first to measure them and then to send them. This needs little memory and no disk space, so it works even when
the disk is full.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterator
from hashlib import sha256
from itertools import chain
from typing import Final

from trioetcd.api import messages as m
from trioetcd.slicing import Slices
from trioetcd.slicing.scheduling import next_slice, run_slices
from trioetcd.storage.engine import View
from trioetcd.storage.etcd_files.bolt_writer import BoltWriter
from trioetcd.storage.etcd_files.state_writer import database_pages

BLOB_BYTES: Final = 32 << 10
"""The blob size that etcd uses."""
_MEASURED_BYTES: Final = 64 << 10
"""Bytes of pages to measure per slice, which takes about 1 ms."""


async def snapshot_blobs(view: View, version: str) -> AsyncGenerator[m.SnapshotResponse, None]:
    """Yield the snapshot stream for `view`. The caller must close the view. Engine errors propagate."""
    measured = await run_slices(_measure(view))
    remaining = measured.size_bytes
    digest = sha256()
    blobs = _blobs(chain((measured.meta_pages(),), database_pages(view.range(b"", None), BoltWriter())))
    while blob := await next_slice(blobs):
        digest.update(blob)
        remaining -= len(blob)
        yield m.SnapshotResponse(remaining_bytes=remaining, blob=blob, version=version)
    assert not remaining, f"the snapshot stream is {remaining} bytes shorter than its computed size"
    yield m.SnapshotResponse(blob=digest.digest(), version=version)


def _measure(view: View) -> Slices[BoltWriter]:
    """Generate and discard all pages. Return the writer, which then has the total size and the meta pages."""
    writer = BoltWriter()
    made = 0
    for page in database_pages(view.range(b"", None), writer):
        made += len(page)
        if made >= _MEASURED_BYTES:
            made = 0
            yield
    return writer


def _blobs(pages: Iterator[bytes]) -> Iterator[bytes]:
    buffer = bytearray()
    for page in pages:
        buffer += page
        while len(buffer) >= BLOB_BYTES:
            yield bytes(buffer[:BLOB_BYTES])
            del buffer[:BLOB_BYTES]
    if buffer:
        yield bytes(buffer)
