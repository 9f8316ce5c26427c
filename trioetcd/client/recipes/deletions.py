"""Waiting for a key to be deleted: a predecessor's key, or the key that a block holds."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.client.blocks import background
from trioetcd.client.core.calls import Calls
from trioetcd.client.core.lease import Lease
from trioetcd.client.errors import Compacted, EtcdError
from trioetcd.client.transport.failures import is_final, persist

_RETRY_SECONDS: Final = 0.5
_WATCH_DELAY_SECONDS: Final = 0.1
"""Most locks are released sooner, which saves their watch. A late watch still reports every deletion."""


async def wait_deleted(
    calls: Calls, key: bytes, *, seen_at: int, or_until: Callable[[m.KeyValue], bool] | None = None
) -> None:
    """Wait until a key that existed at revision `seen_at` has been deleted, or rewritten to match `or_until`.

    Outages are retried until cancellation.
    """

    def matches(pair: m.KeyValue) -> bool:
        return or_until is not None and or_until(pair)

    filters = [m.FilterType.NOPUT] if or_until is None else []
    while True:
        try:
            async with calls.watch(key, start_revision=seen_at + 1, filters=filters) as watch:
                async for event in watch:
                    if event.is_delete or matches(event.kv):
                        return
        except Compacted:
            pass
        except EtcdError as error:
            if is_final(error):
                raise
            await trio.sleep(_RETRY_SECONDS)
        found = await read_key(calls, key)  # this also serves a client that is at its limit of watchers
        if not found.kvs or found.kvs[0].create_revision > seen_at or matches(found.kvs[0]):
            return
        seen_at = revision_of(found)


async def read_key(calls: Calls, key: bytes) -> m.RangeResponse:
    """Read a key. Outages are retried until cancellation."""
    return await persist(partial(calls.get, key), calls._random, repeatable=True)  # noqa: SLF001 # the client's own recipe


@asynccontextmanager
async def abandon_if_deleted(calls: Calls, key: bytes, *, seen_at: int, lease: Lease) -> AsyncIterator[None]:
    """Abandon `lease` if `key` is deleted during the block, because another client may then take over."""

    async def follow() -> None:
        await trio.sleep(_WATCH_DELAY_SECONDS)
        await wait_deleted(calls, key, seen_at=seen_at)
        lease.abandon(deleted_key=key)

    async with background() as nursery:
        nursery.start_soon(follow)
        yield


def revision_of(response: m.RangeResponse | m.PutResponse | m.TxnResponse) -> int:
    """Return the cluster's revision at the time of a response."""
    return response.header.revision if response.header is not None else 0
