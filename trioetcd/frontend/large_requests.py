"""Limits the concurrency and memory of decoding large requests, since 2 MB can produce a million objects."""

import math
from collections.abc import Generator
from contextlib import closing
from typing import Any, Final

import trio

from trioetcd.scheduling.fairness.flows import Client
from trioetcd.scheduling.fairness.lock import FairLock
from trioetcd.scheduling.slicing import Unfinished, first_slice
from trioetcd.scheduling.slicing.runner import run_slices
from trioetcd.storage.headroom import FreeBytes, check_fits

CONCURRENCY_MAX: Final = 4
_OWN_BYTES: Final = 2 << 20
"""The growth that is always allowed. The limit on uploads has counted about as much."""
_running: Final[trio.lowlevel.RunVar[FairLock]] = trio.lowlevel.RunVar("large requests that are decoded")


async def decode_large[T](slices: Generator[Any, None, T], client: Client) -> T:
    """Wait for a decoding slot, then run `slices`, yielding to the event loop between them.

    Raises RESOURCE_EXHAUSTED if the message outgrows the free memory.
    """
    try:
        running = _running.get()
    except LookupError:
        running = FairLock(CONCURRENCY_MAX)
        _running.set(running)
    free_bytes = client.buffers.free_bytes
    async with running:
        return await run_slices(slices if free_bytes() == math.inf else _within_memory(slices, free_bytes))


def _within_memory[T](slices: Generator[Any, None, T], free_bytes: FreeBytes) -> Generator[None, None, T]:
    """Only the growth during its own slices counts. Twice as much must stay free, to run the request and respond."""
    grown_bytes = 0.0
    with closing(slices):  # the error's traceback would keep the partial message
        while True:
            before = free_bytes()
            if not isinstance(result := first_slice(slices), Unfinished):
                return result
            if math.isfinite(change := before - free_bytes()):  # a measurement can fail
                grown_bytes += change
            check_fits(free_bytes, 2 * int(grown_bytes - _OWN_BYTES), "decode the request", "send fewer operations")
            yield


async def decode_soon[T](slices: Generator[Any, None, T], client: Client) -> T:
    """Like `decode_large`, but run the first slice immediately. Most requests need only one."""
    result = first_slice(slices)
    return await decode_large(slices, client) if isinstance(result, Unfinished) else result
