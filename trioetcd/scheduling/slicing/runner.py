"""Runs large requests in slices so that they do not block the event loop.

A lock allows only one slice per event loop iteration across all such requests, and clients get it in turn. The member's
own work, such as installing a snapshot, has a second lock, so that its progress does not depend on the number of large
requests. An iteration therefore has at most two slices.
"""

from collections.abc import Generator, Iterator
from contextlib import closing
from typing import Any, Final

import trio

from trioetcd.scheduling.fairness.lock import FairLock

_request_lock: Final[trio.lowlevel.RunVar[FairLock]] = trio.lowlevel.RunVar("large request lock")
_priority_lock: Final[trio.lowlevel.RunVar[FairLock]] = trio.lowlevel.RunVar("priority slice lock")


def _slice_lock(lock: trio.lowlevel.RunVar[FairLock] = _request_lock) -> FairLock:
    try:
        return lock.get()
    except LookupError:
        lock.set(FairLock())
        return lock.get()


async def next_slice[T](slices: Iterator[T]) -> T | None:
    """Return the next item, computed in its own event loop iteration, or None when exhausted."""
    async with _slice_lock():
        return next(slices, None)


async def run_slices[T](slices: Generator[Any, None, T], *, has_priority: bool = False) -> T:
    """Run a generator one slice per event loop iteration and return its result. Always closes the generator.

    `has_priority` is for work that the member runs once on behalf of all clients. It does not queue behind requests.
    """
    lock = _priority_lock if has_priority else _request_lock
    with closing(slices):
        while True:
            async with _slice_lock(lock):
                try:
                    next(slices)
                except StopIteration as end:
                    result: T = end.value
                    return result
