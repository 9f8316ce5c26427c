"""`transact` runs its function again after a compaction only if that can help."""

import asyncio
from typing import Any

import pytest
import trio

from trioetcd import client as etcd
from trioetcd.client import aio, blocking
from trioetcd.testing.server import MemoryServer


def transact(flavor: str, endpoint: str, before: Any, read: Any) -> object:
    """Run a transaction that reads a key, calls `before()`, and returns `read(client, txn)`."""
    if flavor == "blocking":
        with blocking.connect(endpoint) as client:
            return client.transact(lambda txn: (txn.get("first"), before(), read(client, txn))[-1])

    async def run(connect: Any) -> object:
        async def function(txn: Any) -> object:
            await txn.get("first")
            before()
            return await read(client, txn)

        async with connect(endpoint) as client:
            return await client.transact(function)

    return trio.run(run, etcd.connect) if flavor == "trio" else asyncio.run(run(aio.connect))


@pytest.mark.parametrize("flavor", ["trio", "asyncio", "blocking"])
def test_only_the_compaction_of_a_transactions_own_revision_is_retried(flavor: str) -> None:
    with MemoryServer() as server, server.connect() as other:
        runs: list[None] = []

        def compact_once() -> None:
            runs.append(None)
            assert len(runs) < 10
            if len(runs) == 1:
                other.compact(other.put("k", "new").header.revision)

        endpoint, old = server.endpoints[0], other.put("k", "old").header.revision
        assert transact(flavor, endpoint, compact_once, lambda _, txn: txn.get("k")) == b"new"
        assert len(runs) == 2
        with pytest.raises(etcd.Compacted):
            transact(flavor, endpoint, compact_once, lambda client, _: client.get("k", revision=old))
        assert len(runs) == 3
