"""Distributed barriers: clients wait until the holder releases the barrier."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.client.core.calls import Calls
from trioetcd.client.core.keys import Text, to_bytes
from trioetcd.client.errors import Compacted, FailedPrecondition


class Barrier:
    """A distributed barrier; created by `Client.barrier`. Compatible with `recipe.Barrier` in etcd's Go client."""

    def __init__(self, calls: Calls, key: Text) -> None:
        self._calls = calls
        self._key = to_bytes(key)

    @asynccontextmanager
    async def hold(self, *, ttl: int = 10) -> AsyncIterator[None]:
        """Hold the barrier for the duration of the block.

        Raises FailedPrecondition if it is already held. The barrier's key has a lease of `ttl` seconds, so it is also
        released if this process dies.
        """
        async with self._calls.lease(ttl) as lease:
            if not await self._calls.put_if_absent(self._key, b"", lease=lease):
                raise FailedPrecondition(Code.FAILED_PRECONDITION, f"the barrier {self._key!r} is already held")
            yield

    async def wait(self) -> None:
        """Wait until the barrier is not held."""
        while (found := await self._calls.get(self._key)).kvs:
            assert found.header is not None, "every range has a header"
            start = found.header.revision + 1
            with suppress(Compacted):  # read the key again
                async with self._calls.watch(self._key, start_revision=start, filters=[m.FilterType.NOPUT]) as watch:
                    await anext(watch)
