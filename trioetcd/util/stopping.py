"""Runs a block until the program is told to stop."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio


@asynccontextmanager
async def until_stopped(*stops: trio.Event) -> AsyncIterator[None]:
    """Cancel the block once any of `stops` is set. As in a nursery, its errors are raised in an exception group."""
    async with trio.open_nursery() as nursery:
        for stop in stops:
            nursery.start_soon(_cancel_at, stop, nursery.cancel_scope)
        yield
        nursery.cancel_scope.cancel()


async def _cancel_at(stop: trio.Event, scope: trio.CancelScope) -> None:
    await stop.wait()
    scope.cancel()
