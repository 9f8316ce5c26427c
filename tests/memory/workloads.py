"""Endless writes that leave much history and little live data."""

from collections.abc import Iterator
from itertools import count
from typing import NamedTuple

OPERATIONS = 128


class Workload(NamedTuple):
    key_bytes: int
    revision_bytes: int
    """Roughly the memory that one revision takes."""
    deletes: bool = False
    key_count: int = 10**12

    def transactions(self) -> Iterator[tuple[list[bytes], list[bytes]]]:
        """Yield the keys to put and the keys to delete. No two are the same object, as in real requests."""
        size = OPERATIONS // 2 if self.deletes else OPERATIONS
        for first in count(0, size):
            yield self._keys(first, size), self._keys(first - size, size) if self.deletes and first else []

    def _keys(self, first: int, size: int) -> list[bytes]:
        numbers = range(first, first + size)
        return [(b"/locks/%016x" % (number % self.key_count)).ljust(self.key_bytes, b"x") for number in numbers]


WORKLOADS = {
    "locks": Workload(32, 170, deletes=True),
    "overwritten": Workload(32, 64, key_count=1024),
    "long-keys": Workload(1000, 650, deletes=True),
}
