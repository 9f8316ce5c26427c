"""Scans whose pages begin or end at unusual keys and revisions."""

from __future__ import annotations

import pytest
from trio.testing import MockClock

from trioetcd.testing.cluster import MemoryCluster


@pytest.mark.parametrize(("revision", "keys"), [(0, [b"", b"\0", b"a"]), (-1, [b"a", b"b"])])
async def test_a_scan_of_a_namespace_returns_each_key_once(
    autojump_clock: MockClock, revision: int, keys: list[bytes]
) -> None:
    async with MemoryCluster(1) as cluster:
        for key in keys:
            await cluster.client.put(b"app/" + key)
        scan = cluster.client.namespace("app/").scan("", prefix=True, page_size=1, revision=revision)
        for key in keys:
            assert (await anext(scan)).key == key
            await cluster.client.put("app/later")
        assert await anext(scan, None) is None
