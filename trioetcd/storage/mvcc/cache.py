"""A cache of recently used records and their wire encodings, under one size limit.

A revision's record never changes, so entries need no invalidation. Eviction approximates LRU with two generations:
when the young one is full, the old one is dropped, except for the entries that were used again meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from trioetcd.api.schema import Encoding
from trioetcd.storage.mvcc.encodings import ENCODERS

CACHE_BYTES_DEFAULT: Final = 16 << 20
_OVERHEAD_BYTES: Final = 150  # a `bytes` object, an int, and their dict slot

_Generation = dict[Encoding | None, dict[int, bytes]]  # by revision; the records themselves are under None


def _empty() -> _Generation:
    return {encoding: {} for encoding in (None, *Encoding)}


class RecordCache:
    """Caches up to about `bytes_max` bytes of records and their encodings, calling `read` on a miss."""

    __slots__ = ("_half_bytes", "_old", "_read", "_young", "_young_bytes")

    def __init__(self, read: Callable[[int], bytes], bytes_max: int) -> None:
        self._read = read
        self._half_bytes = bytes_max // 2
        self._young, self._old = _empty(), _empty()
        self._young_bytes = 0

    def load(self, rev: int, encoding: Encoding | None = None) -> bytes:
        """Return a record, or its `EncodedKv`, and cache it."""
        data = self._young[encoding].get(rev)
        if data is None:
            data = self._old[encoding].get(rev)
            if data is None:
                data = self._read(rev) if encoding is None else ENCODERS[encoding](self.peek(rev))
            self.add(rev, data, encoding)
        return data

    def peek(self, rev: int) -> bytes:
        """Return a record without caching it, so that scans do not evict hot entries."""
        return self._young[None].get(rev) or self._old[None].get(rev) or self._read(rev)

    def add(self, rev: int, data: bytes, encoding: Encoding | None = None) -> None:
        self._young[encoding][rev] = data
        self._young_bytes += len(data) + _OVERHEAD_BYTES
        if self._young_bytes > self._half_bytes:
            self._old, self._young, self._young_bytes = self._young, _empty(), 0

    def clear(self) -> None:
        self._old, self._young, self._young_bytes = _empty(), _empty(), 0
