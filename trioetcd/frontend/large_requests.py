"""Limits concurrent decoding of large requests, since 2 MB of input can produce a million objects."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, Final, TypeVar

import trio

from trioetcd.scheduling.fairness.lock import FairLock
from trioetcd.scheduling.slicing import Unfinished, first_slice
from trioetcd.scheduling.slicing.runner import run_slices

T = TypeVar("T")

CONCURRENCY_MAX: Final = 4
_running: Final[trio.lowlevel.RunVar[FairLock]] = trio.lowlevel.RunVar("large requests that are decoded")


async def decode_large(slices: Generator[Any, None, T]) -> T:
    """Wait for a decoding slot, then run `slices`, yielding to the event loop between them."""
    try:
        running = _running.get()
    except LookupError:
        running = FairLock(CONCURRENCY_MAX)
        _running.set(running)
    async with running:
        return await run_slices(slices)


async def decode_soon(slices: Generator[Any, None, T]) -> T:
    """Like `decode_large`, but run the first slice immediately. Most requests need only one."""
    result = first_slice(slices)
    return await decode_large(slices) if isinstance(result, Unfinished) else result
