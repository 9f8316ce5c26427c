"""Long scans that do not keep replaced tables on disk.

A LevelDB iterator keeps every table that is replaced while it is open. If space is reclaimed during a scan, the disk
holds the data twice, and reads stall when the scan ends and hundreds of tables are deleted at once.
"""

from collections.abc import Callable, Iterator
from itertools import islice

type Pairs = Iterator[tuple[bytes, bytes]]


def rescan_in_slices(scan_from: Callable[[bytes], Pairs], start: bytes, pairs_max: int) -> Pairs:
    """Like `scan_from(start)`, but continue with a new iterator after every `pairs_max` pairs.

    Later slices see the writes made meanwhile, unless `scan_from` reads a view.
    """
    while True:
        pairs = scan_from(start)
        yield from islice(pairs, pairs_max)
        if (following := next(pairs, None)) is None:
            return
        start = following[0]
