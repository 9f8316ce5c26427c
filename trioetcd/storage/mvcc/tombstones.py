"""The number of tombstones in each revision. With `sizes.py`, it tells how many records a scan must find."""

from array import array
from bisect import bisect_left, bisect_right


class TombstoneCounts:
    """Running totals, in 16 bytes for each uncompacted revision that deletes keys."""

    def __init__(self) -> None:
        self._mains = array("q", [-1])
        self._totals = array("Q", [0])  # of all tombstones up to the main revision in the same place

    def add(self, main: int, count: int = 1) -> None:
        """Add tombstones to a revision, which must not be older than any other."""
        if self._mains[-1] == main:
            self._totals[-1] += count
        else:
            self._mains.append(main)
            self._totals.append(self._totals[-1] + count)

    def up_to(self, main: int) -> int:
        """Return the total up to a revision, which may be at most one below that of `forget_before`."""
        return self._totals[bisect_right(self._mains, main, 1) - 1]

    def forget_before(self, main: int) -> None:
        """Keep only the total of the revisions before `main`."""
        end = bisect_left(self._mains, main, 1) - 1
        del self._mains[:end], self._totals[:end]
