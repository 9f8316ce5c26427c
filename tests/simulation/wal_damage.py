"""Damage to old WAL segments, as the leader's archive sees it.

Only the archive's reads are affected. Damage in the files themselves would also refuse the member's next start, which
`tests/storage/wal/wal_model.py` covers.
"""

import errno
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any

from trioetcd.testing.member import MemoryMember


class _DamagedDisk:
    """Each segment gets one fault, at a position that stays the same. It may appear only after some reads."""

    def __init__(self, filesystem: Any, random: Random) -> None:
        self.list_directory = filesystem.list_directory
        self._filesystem = filesystem
        self._random = random
        self._intact_reads = random.choice([0, 0, 2, 5])
        self._faults: dict[Path, tuple[str, int]] = {}

    def open(self, path: Path) -> Any:
        file, random = self._filesystem.open(path), self._random
        self._intact_reads -= 1
        if self._intact_reads >= 0:
            return file
        data = bytearray(file.read(0, file.size()))
        kind = random.choice(["flip", "flip", "flip", "zero", "truncate", "unreadable"])
        kind, at = self._faults.setdefault(path, (kind, random.randrange(len(data.rstrip(b"\0")))))
        if kind == "unreadable":
            raise OSError(errno.EIO, "Input/output error", str(path))
        data[at:] = {"flip": bytes([data[at] ^ 1]) + data[at + 1 :], "zero": bytes(len(data) - at)}.get(kind, b"")
        file.read = lambda offset, size: bytes(data[offset : offset + size])
        return file


@contextmanager
def damaged_wal(member: MemoryMember, random: Random) -> Iterator[None]:
    index = member.parts.archive._index
    index._fs = _DamagedDisk(member.filesystem, random)
    try:
        yield
    finally:
        index._fs = member.filesystem
