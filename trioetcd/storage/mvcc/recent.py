"""Records that were read or written lately: the next range of the same keys need not ask the engine.

A get of LevelDB takes 2.5 us, as it verifies the block of each record that is not in its memory table any more; of a
range of 100 keys that was two thirds. To encode a version takes another 1. A kept one takes 0.1 us. A revision's
record never changes, so nothing here can be out of date; what a compaction removes is not asked for any more, and is
dropped in time.

There are two generations: the older one is dropped when the younger is full, but for what was read again meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

BYTES_MAX: Final = 16 << 20  # of both generations
_OVERHEAD_BYTES: Final = 150  # a `bytes`, a number, and their share of a dict


class Recent:
    """Records or their encodings by revision (numbers of `mvcc.revision`), about `bytes_max` of them.

    `read` makes what is not here.
    """

    __slots__ = ("_half_bytes", "_older", "_read", "_younger_bytes", "younger")

    def __init__(self, read: Callable[[int], bytes], bytes_max: int = BYTES_MAX) -> None:
        self._read: Callable[[int], bytes] = read
        self._half_bytes = bytes_max // 2
        self.younger: dict[int, bytes] = {}
        self._younger_bytes = 0
        self._older: dict[int, bytes] = {}

    def load(self, rev: int) -> bytes:
        """Read the record of a revision, or its encoding, and keep it."""
        found = self.younger.get(rev)
        if found is None:
            found = self.younger[rev] = self._older.get(rev) or self._read(rev)
            self._younger_bytes += len(found) + _OVERHEAD_BYTES  # as `note_kept`: a range is spared the call
            if self._younger_bytes > self._half_bytes:
                self._drop_older()
        return found

    def find(self, rev: int) -> bytes | None:
        """The record of a revision, or its encoding, if it is kept."""
        return self.younger.get(rev) or self._older.get(rev)

    def keep(self, rev: int, found: bytes) -> None:
        """Keep the record of a revision, or its encoding."""
        self.younger[rev] = found
        self.note_kept(1, len(found))

    def note_kept(self, count: int, size_bytes: int) -> None:
        """Count what was stored into `younger`, which may be another dict afterwards."""
        self._younger_bytes += size_bytes + count * _OVERHEAD_BYTES
        if self._younger_bytes > self._half_bytes:
            self._drop_older()

    def _drop_older(self) -> None:
        self._older, self.younger, self._younger_bytes = self.younger, {}, 0
