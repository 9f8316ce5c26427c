"""Reads a member's snapshot, and alters its stored data."""

from __future__ import annotations

from trioetcd.storage.schema import REVISION_PREFIX, prefix_end
from trioetcd.testing.member import MemoryMember


def rot(member: MemoryMember, last_byte: bytes = b"?") -> None:
    """Corrupt the latest value in a member's engine."""
    engine = member.parts.machine.engine
    *_, (key, value) = engine.range(REVISION_PREFIX, prefix_end(REVISION_PREFIX))
    engine.write([(key, value[:-1] + last_byte)])
