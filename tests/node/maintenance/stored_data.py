"""Reads a member's snapshot, and alters its stored data."""

from hashlib import sha256

from trioetcd.api import messages as m
from trioetcd.node.calls import ANYONE
from trioetcd.node.maintenance.snapshot_stream import BLOB_BYTES
from trioetcd.storage.schema import REVISION_PREFIX, prefix_end
from trioetcd.testing.member import MemoryMember


def rot(member: MemoryMember, last_byte: bytes = b"?") -> None:
    """Corrupt the latest value in a member's engine."""
    engine = member.parts.machine.engine
    *_, (key, value) = engine.range(REVISION_PREFIX, prefix_end(REVISION_PREFIX))
    engine.write([(key, value[:-1] + last_byte)])


async def read_snapshot(member: MemoryMember) -> bytes:
    """Return the snapshot without its SHA-256, after checking the digest and `remaining_bytes`."""
    answers = [one async for one in member.services.maintenance.snapshot(m.SnapshotRequest(), ANYONE)]
    *blobs, digest = answers
    total = sum(len(one.blob) for one in blobs)
    sent = 0
    for one in blobs:
        assert 0 < len(one.blob) <= BLOB_BYTES
        sent += len(one.blob)
        assert one.remaining_bytes == total - sent
    stream = b"".join(one.blob for one in blobs)
    assert len(stream) % 512 == 0, "the snapshot size must be a multiple of 512, or etcdctl treats it as truncated"
    assert (digest.remaining_bytes, digest.blob) == (0, sha256(stream).digest())
    return stream
