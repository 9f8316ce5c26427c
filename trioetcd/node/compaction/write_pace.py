"""Lets the work that frees memory keep up with the writes that fill it.

One event loop iteration can apply thousands of writes, but normally runs only one slice of a compaction. That work
visits the whole index about three times, and must finish before the index has grown by an eighth. Each write therefore
pays for about 30 visits, which also slows the writers down.
"""

from typing import Final

from trioetcd.scheduling.slicing import Slices, Unfinished, first_slice
from trioetcd.storage.mvcc.counts import OpCounts

WRITES_PER_SLICE: Final = 16
EXTRA_SLICES_MAX: Final = 15  # about 40 ms, which is less than a heartbeat interval


class WritePace:
    """Counts the writes since its creation."""

    def __init__(self, counts: OpCounts) -> None:
        self._counts = counts
        self._paid = counts.puts + counts.deletes

    def take_slices(self) -> int:
        """Return how many slices to run before the next pause."""
        extra = min((self._counts.puts + self._counts.deletes - self._paid) // WRITES_PER_SLICE, EXTRA_SLICES_MAX)
        self._paid += extra * WRITES_PER_SLICE
        return 1 + extra

    def merge[T](self, slices: Slices[T]) -> Slices[T]:
        while True:
            for _ in range(self.take_slices()):
                if not isinstance(result := first_slice(slices), Unfinished):
                    return result
            yield
