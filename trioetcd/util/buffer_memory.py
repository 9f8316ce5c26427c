"""Fits the limits of a member's buffers to its memory limit.

Each buffer has a fixed limit, and a divisor that gives its share of the memory that the data leaves. The smaller one
applies. The shares add up to more than the whole, because buffers rarely fill together. Members differ in them, so
apply must never depend on one.

Watchers and open streams last, unlike the contents of a buffer, so they have a count and a limit of their own.
`node/space/memory_quota.py` explains both sizes. The leader applies its own share to its followers' entries.
"""

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

_URGENT_FACTOR: Final = 1.25
_URGENT_BYTES: Final = 2 << 20
_SMALL_UPLOAD_BYTES: Final = 64 << 10


class Divisors:
    """Each buffer's share of `BufferMemory.size_bytes`. docs/BUFFERS.md describes the buffers."""

    # Writes, in the order in which they pass:
    UPLOADS: Final = 4
    RATE_LIMITED_CALLS: Final = 4
    DELAYED_REFUSALS: Final = 8
    WAITING_WRITES: Final = 6
    PROPOSED_WRITES: Final = 16
    FORWARDED_WRITES: Final = 2
    UNACKNOWLEDGED_ENTRIES: Final = 4
    EXCESS_ENTRIES: Final = 8  # applied, and above the log's budget until a snapshot is on disk
    UNWRITTEN_CHANGES: Final = 16
    DELETION_PART: Final = 4  # changes that join a large deletion's next part, which makes three more copies of them
    # Responses:
    ENCODED_RESPONSES: Final = 3
    UNREAD_RESPONSES: Final = 4
    ALL_UNREAD_RESPONSES: Final = 2
    POSTPONED_CALLS: Final = 2
    ALL_WATCH_EVENTS: Final = 4
    V2_EVENTS: Final = 4
    # Shares of `kept_bytes_max` instead:
    TOKENS: Final = 2
    ACCOUNTS: Final = 4


class BufferMemory:
    """Without a memory limit, every buffer has its fixed limit.

    Attributes:
        size_bytes: the memory for buffers. `node.space.memory_quota` sets it, `kept_bytes_max` and `free_bytes`.
        free_bytes: measures how much the process may still grow.
        kept_bytes: an estimate for the watchers and open streams, which their owners update.
        refusals: how many of those did not fit.
    """

    def __init__(self, *, request_bytes_max: int = 0) -> None:
        self.size_bytes = self.kept_bytes_max = math.inf
        self.free_bytes: Callable[[], float] = lambda: math.inf
        self.kept_bytes = self.refusals = 0
        self._fitted_bytes = self._upload_bytes = 0
        self._upload_bytes_min = 4 * request_bytes_max  # a connection gets half, and base64 adds a third

    def limit(self, bytes_max: int, divisor: int) -> int:
        """Return a buffer's current limit."""
        return int(min(bytes_max, self.size_bytes / divisor))

    def admits_kept(self, *, is_urgent: bool = False) -> bool:
        """Return whether another watcher or stream fits.

        Urgent streams have a reserve. Growing data lowers the limit, so they also have one above what fitted earlier.
        """
        fits = self.kept_bytes < self.kept_bytes_max * (_URGENT_FACTOR if is_urgent else 1)
        self._fitted_bytes = self.kept_bytes if fits else min(self._fitted_bytes, self.kept_bytes)
        fits = fits or (is_urgent and self.kept_bytes < self._fitted_bytes + _URGENT_BYTES)
        self.refusals += not fits
        return fits

    def count_upload(self, change_bytes: int) -> None:
        """Count the partially received requests of all connections."""
        self._upload_bytes += change_bytes

    @contextmanager
    def decoding(self, size_bytes: int) -> Iterator[None]:
        """Count a complete request likewise, while it waits to be decoded."""
        self.count_upload(size_bytes)
        try:
            yield
        finally:
            self.count_upload(-size_bytes)

    def admits_uploads(self, own_bytes: int) -> bool:
        """Return whether a connection may hold this much of them, which has been counted.

        It may hold as much as is free, so that a stalled connection does not lock the others out.
        """
        bytes_max = max(self.size_bytes / Divisors.UPLOADS, self._upload_bytes_min)
        return own_bytes <= max(bytes_max - self._upload_bytes, _SMALL_UPLOAD_BYTES)
