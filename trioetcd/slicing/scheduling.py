"""Runs large requests in slices so that they do not block the event loop.

A fair lock allows only one slice per event loop iteration across all such requests, so other clients wait for at most
one slice.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from typing import Any, Final, TypeVar

import trio

T = TypeVar("T")

_lock: Final[trio.lowlevel.RunVar[trio.Lock]] = trio.lowlevel.RunVar("large request lock")


def _slice_lock() -> trio.Lock:
    try:
        return _lock.get()
    except LookupError:
        _lock.set(trio.Lock())
        return _lock.get()


async def next_slice(slices: Iterator[T]) -> T | None:
    """Return the next item, computed in its own event loop iteration, or None when exhausted."""
    async with _slice_lock():
        return next(slices, None)


async def run_as_slice(function: Callable[[], None]) -> None:
    """Run one slice-sized function in its own event loop iteration."""
    async with _slice_lock():
        function()


async def run_slices(slices: Generator[Any, None, T]) -> T:
    """Run a generator one slice per event loop iteration and return its result. Always closes the generator."""
    with closing(slices):
        while True:
            async with _slice_lock():
                try:
                    next(slices)
                except StopIteration as end:
                    result: T = end.value
                    return result
