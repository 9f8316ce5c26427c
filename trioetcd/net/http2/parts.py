"""Response data that is copied only as flow control lets it pass."""

from array import array
from bisect import bisect_left, bisect_right
from itertools import accumulate


class Parts:
    """The concatenation of some byte strings, which other responses may share. Its length is the bytes left to take."""

    __slots__ = ("_offsets", "_parts", "_taken_bytes")

    def __init__(self, parts: list[bytes]) -> None:
        self._parts = parts
        self._offsets = array("Q", [0, *accumulate(map(len, parts))])
        self._taken_bytes = 0

    def __len__(self) -> int:
        return self._offsets[-1] - self._taken_bytes

    def take(self, size: int) -> memoryview:
        """Remove and return the next `size` bytes. `size` must be positive, and at most the length."""
        offsets, start = self._offsets, self._taken_bytes
        self._taken_bytes = end = start + size
        first, last = bisect_right(offsets, start) - 1, bisect_left(offsets, end) - 1
        taken: list[bytes | memoryview] = [*self._parts[first : last + 1]]
        taken[-1] = memoryview(taken[-1])[: end - offsets[last]]
        taken[0] = memoryview(taken[0])[start - offsets[first] :]
        return memoryview(b"".join(taken))
