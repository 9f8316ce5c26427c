"""Packed revisions and their engine keys.

An etcd revision is a pair. The main revision increases with each request that modifies keys, and the sub revision
numbers the changes within that request. Packing both into one int saves memory and speeds up comparisons:

    main << 32 | sub << 1 | tombstone        in the engine: prefix, then the 12 bytes of that number, big-endian

Each (main, sub) pair is unique, so the tombstone bit does not affect ordering.

A *position* is a point between two changes, given as the packed revision of the next change. A read at a position sees
exactly the revisions below it. Unlike a main revision, it can identify the state in the middle of a transaction.
"""

from collections.abc import Iterable, Iterator
from itertools import repeat
from typing import Final

from trioetcd.storage.schema import REVISION_PREFIX

MAIN_SHIFT: Final = 32
TOMBSTONE: Final = 1
NO_REVISION: Final = 0
STEP: Final = 2  # the difference between consecutive packed revisions in one request
_SUB_MASK: Final = 2**32 - 1
MAIN_IN_RECORD_KEY: Final = slice(1, 9)

BUCKET_SHIFT: Final = MAIN_SHIFT + 10
OFFSET_MASK: Final = (1 << BUCKET_SHIFT) - 1
"""Compact collections group 1,024 main revisions into a bucket, and store only each revision's offset in it."""


def revision(main: int, sub: int, *, tombstone: bool = False) -> int:
    """Pack a revision into one integer."""
    return main << MAIN_SHIFT | sub << 1 | tombstone


def main_of(rev: int) -> int:
    """Return the main revision, which is the revision that clients see."""
    return rev >> MAIN_SHIFT


def sub_of(rev: int) -> int:
    """Return the sub revision: the index of the change within its request."""
    return (rev & _SUB_MASK) >> 1


def position_after(main: int) -> int:
    """Return the position that follows all changes of a main revision."""
    return main + 1 << MAIN_SHIFT


def changes_between(before: int, after: int) -> int:
    """Count the changes between two positions within one request."""
    return (after - before) // STEP


def record_key(rev: int) -> bytes:
    """Return the engine key for a packed revision."""
    return REVISION_PREFIX + rev.to_bytes(12)


def record_keys(revs: Iterable[int]) -> Iterator[bytes]:
    """Like `map(record_key, revs)`, without calls of Python code."""
    return map(REVISION_PREFIX.__add__, map(int.to_bytes, revs, repeat(12)))


def revision_of_record(key: bytes) -> int:
    """Return the packed revision in an engine key."""
    return int.from_bytes(key[1:], "big")


def first_record_of(main: int) -> bytes:
    """Return the smallest engine key for the main revision `main`."""
    return record_key(main << MAIN_SHIFT)
