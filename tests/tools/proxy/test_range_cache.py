"""The proxy's cache of serializable reads is bounded by size."""

import pytest

from trioetcd.api import messages as m
from trioetcd.tools.proxy.ranges import RangeCache

MIB = bytes(1 << 20)


def store(cache: RangeCache, key: bytes, mebibytes: int) -> None:
    response = m.RangeResponse(kvs=[m.KeyValue(key=key, value=MIB)] * mebibytes)
    cache.put("", m.RangeRequest(key=key), response, generation=cache.generation)


def test_the_oldest_responses_make_room_and_an_oversized_one_is_not_cached() -> None:
    cache = RangeCache(lambda: 0)
    for key, mebibytes in ((b"a", 30), (b"b", 30), (b"c", 30), (b"d", 65)):
        store(cache, key, mebibytes)
    assert [key for key in (b"a", b"b", b"c", b"d") if cache.get("", m.RangeRequest(key=key))] == [b"b", b"c"]


@pytest.mark.parametrize("how", ["replaced", "expired", "put", "deleted"])
def test_a_dropped_response_frees_its_room(how: str) -> None:
    now = 0
    cache = RangeCache(lambda: now)
    store(cache, b"a", 60)
    if how == "expired":
        now = 1
        assert cache.get("", m.RangeRequest(key=b"a")) is None
    elif how != "replaced":
        cache.invalidate(m.PutRequest(key=b"a") if how == "put" else m.DeleteRangeRequest(key=b"a"))
    store(cache, b"a", 30)
    store(cache, b"b", 30)
    assert len(cache) == 2
