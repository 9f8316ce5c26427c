"""Makes many small checks and calls with few round trips, and within the server's limits."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from itertools import batched
from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.client.batches import write_in_parts
from trioetcd.client.errors import EtcdError
from trioetcd.client.operations.calls import Calls
from trioetcd.client.transport.failures import is_over_limit
from trioetcd.util.error_groups import first_error

_CONCURRENT_CALLS_MAX: Final = 500


async def send_nested(client: Calls, ops: Sequence[m.RequestOp]) -> list[bool]:
    """Send transactions from `txn_op` in one request, and return whether the comparisons of each succeeded."""
    if len(ops) == 1 and (only := ops[0].request_txn) is not None:  # nesting it would count as another operation
        return [(await client.txn(compare=only.compare, success=only.success, failure=only.failure)).succeeded]
    results = (await client.txn(success=ops)).responses
    return [one.response_txn is not None and one.response_txn.succeeded for one in results]


async def keys_where(client: Calls, comparisons: Sequence[m.Compare]) -> list[bytes]:
    """Return the keys of the comparisons that hold. No value is downloaded."""
    results: list[bool] = []

    async def evaluate(ops: Sequence[m.RequestOp]) -> None:
        results.extend(await send_nested(client, ops))

    if comparisons:
        await write_in_parts(evaluate, [m.RequestOp(request_txn=m.TxnRequest([one])) for one in comparisons])
    return [one.key for one, holds in zip(comparisons, results, strict=True) if holds]


async def granted_ttls(client: Calls, lease_ids: Iterable[int]) -> dict[int, int]:
    """Look up leases concurrently, and return the TTLs of those that still exist."""
    ttls = {}

    async def look_up(lease_id: int) -> None:
        lease = await client.lease_time_to_live(lease_id)
        if lease.TTL >= 0:
            ttls[lease_id] = lease.grantedTTL

    await call_for_each(look_up, lease_ids)
    return ttls


async def call_for_each[T](call: Callable[[T], Awaitable[None]], items: Iterable[T]) -> None:
    """Make the calls concurrently, and then repeat one at a time those that a rate limit has refused."""
    refused: list[T] = []

    async def attempt(item: T) -> None:
        try:
            await call(item)
        except EtcdError as error:
            if not is_over_limit(error):
                raise
            refused.append(item)

    try:
        for part in batched(items, _CONCURRENT_CALLS_MAX, strict=False):
            async with trio.open_nursery() as nursery:
                for item in part:
                    nursery.start_soon(attempt, item)
    except BaseExceptionGroup as group:
        raise first_error(group) from None
    for item in refused:
        await call(item)
