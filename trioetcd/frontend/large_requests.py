"""Limits concurrent decoding of large requests, since 2 MB of input can produce a million objects."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, Final, TypeVar

import trio

from trioetcd.node.slicing import run_slices

T = TypeVar("T")

CONCURRENCY_MAX: Final = 4
_running: Final[trio.lowlevel.RunVar[trio.Semaphore]] = trio.lowlevel.RunVar("large requests that are decoded")


async def decode_large(steps: Generator[Any, None, T]) -> T:
    """Wait for a decoding slot, then run `steps`, yielding to the event loop between them."""
    try:
        running = _running.get()
    except LookupError:
        running = trio.Semaphore(CONCURRENCY_MAX)
        _running.set(running)
    async with running:
        return await run_slices(steps)


async def decode_soon(steps: Generator[Any, None, T]) -> T:
    """Like `decode_large`, but run the first step immediately. Most requests need only one."""
    try:
        next(steps)
    except StopIteration as end:
        result: T = end.value
        return result
    return await decode_large(steps)
