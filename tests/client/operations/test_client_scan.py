"""Scans of large ranges, and scans whose pages begin or end at unusual keys and revisions."""

from bisect import bisect_left
from random import Random

import pytest
from trio.testing import MockClock

from trioetcd.api import messages as m
from trioetcd.client import FROM_KEY
from trioetcd.client.operations.scan import Scan
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.tools.keys.folders import Listing, entry_of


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


SHAPES = {
    "decimal": lambda n, _: b"k/%08d" % n,
    "unpadded": lambda n, _: b"k/%d" % n,
    "hexadecimal": lambda _, random: b"k/%032x" % random.getrandbits(128),
    "binary": lambda _, random: random.randbytes(8),
    "folders": lambda n, random: b"/registry/%c/ns-%d/pod-%d" % (random.choice(b"aps"), n % 300, n),
    "highest": lambda n, _: b"\xff" * 4 + (2**24 - 1 - n).to_bytes(3),
}


class Store:
    """Counts the keys that etcd would visit."""

    def __init__(self, shape: str, size: int) -> None:
        random = Random(1)
        self.keys = sorted({SHAPES[shape](number, random) for number in range(size)})
        self.visited = self.requests = 0

    async def get(self, request: m.RangeRequest) -> m.RangeResponse:
        assert request.revision == (7 if self.requests else 0)
        start = bisect_left(self.keys, request.key)
        end = len(self.keys) if request.range_end == FROM_KEY else bisect_left(self.keys, request.range_end)
        count = max(end - start, 0)
        self.visited, self.requests = self.visited + count, self.requests + 1
        kvs = [m.KeyValue(key) for key in self.keys[start : start + min(count, request.limit)]]
        return m.RangeResponse(m.ResponseHeader(revision=7), kvs, more=count > len(kvs), count=count)


@pytest.mark.parametrize("shape", SHAPES)
async def test_a_large_scan_does_not_make_the_server_count_the_rest_for_each_page(shape: str) -> None:
    store = Store(shape, 150_000)
    scan = Scan(get=store.get, request=m.RangeRequest(b"\0", FROM_KEY), page_size=250)
    assert [pair.key async for pair in scan] == store.keys
    assert store.visited <= 75 * len(store.keys)  # with the true end in each request, it would be 300 times
    assert store.requests <= 1.15 * 600


@pytest.mark.parametrize(("shape", "prefix"), [("decimal", b"k/"), ("folders", b"/registry/a/"), ("binary", b"")])
async def test_a_large_listing_has_every_entry(shape: str, prefix: bytes) -> None:
    store = Store(shape, 150_000)
    listing, entries = Listing(store.get, prefix), []
    while page := await listing.next_page():
        entries += page
    assert entries == [*dict.fromkeys(entry_of(key, prefix) for key in store.keys if key.startswith(prefix))]
