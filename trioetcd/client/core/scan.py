"""A range of any size, read page by page at one revision."""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final

import trio
from trio.lowlevel import checkpoint_if_cancelled

from trioetcd.api import messages as m
from trioetcd.client.blocks import Reads, pop_nowait

_SLICE_SECONDS: Final = 0.001
"""How often a scan lets other tasks run. Doing so for every key would cost more than decoding it."""


class Scan:
    """An async iterator over a range, in key order; created by `Client.scan`.

    All pages are read at the same revision, so concurrent writes are not visible. Raises Compacted if that revision is
    compacted during the scan.
    """

    def __init__(
        self, *, get: Callable[[m.RangeRequest], Awaitable[m.RangeResponse]], request: m.RangeRequest, page_size: int
    ) -> None:
        if page_size < 1:
            raise ValueError(f"page_size must be at least 1, not {page_size}")
        self._get = get
        self._request: m.RangeRequest | None = replace(request, limit=page_size)
        self._pairs: deque[m.KeyValue] = deque()
        self._reads = Reads("scan")
        self._slice_ends_at = 0.0
        self.revision: int = request.revision
        """The revision being read. If none was requested, it is 0 until the first page arrives."""

    def __aiter__(self) -> Scan:
        return self

    async def __anext__(self) -> m.KeyValue:
        if self._pairs and trio.current_time() < self._slice_ends_at:
            await checkpoint_if_cancelled()
        else:
            await self.wait_ready()
            self._slice_ends_at = trio.current_time() + _SLICE_SECONDS
        return self._pairs.popleft()

    async def wait_ready(self) -> None:
        """Wait until `next_nowait` has a key. Raises StopAsyncIteration after the last one."""
        await trio.lowlevel.checkpoint()
        while not self._pairs:
            await self._reads.run(self._read_page)

    def next_nowait(self) -> m.KeyValue:
        """Return the next key of the current page, or raise `trio.WouldBlock`."""
        return pop_nowait(self._pairs)

    async def _read_page(self) -> None:
        if self._pairs:
            return  # another task read the page while this one waited for its turn
        if (request := self._request) is None:
            raise StopAsyncIteration
        page = await self._get(request)
        if not self.revision and page.header is not None:
            self.revision = page.header.revision
        self._pairs.extend(page.kvs)
        next_key = page.kvs[-1].key + b"\0" if page.kvs else b""
        self._request = replace(request, key=next_key, revision=self.revision) if page.more and next_key else None
