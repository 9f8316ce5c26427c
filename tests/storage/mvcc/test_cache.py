"""The record cache keeps entries that are in use, within one size limit."""

from trioetcd.api.schema import Encoding
from trioetcd.storage.mvcc.cache import RecordCache
from trioetcd.storage.mvcc.encodings import json_of
from trioetcd.storage.mvcc.records import encode_record

RECORD = encode_record(2, 2, 1, 0, b"k", bytes(63))  # 100 bytes


class CountingCache(RecordCache):
    def __init__(self, bytes_max: int = 20_000) -> None:
        super().__init__(self.read, bytes_max)
        self.reads = 0

    def read(self, _: int) -> bytes:
        self.reads += 1
        return RECORD

    def has(self, rev: int) -> bool:
        reads = self.reads
        self.peek(rev)
        return self.reads == reads


def test_a_record_is_read_from_the_engine_only_once() -> None:
    cache = CountingCache()
    assert [cache.load(1), cache.load(1), cache.peek(1)] == 3 * [RECORD]
    assert cache.load(1, Encoding.JSON) == json_of(RECORD)
    assert cache.reads == 1


def test_eviction_keeps_recently_used_records() -> None:
    cache = CountingCache()
    for rev in range(1, 1_000):
        cache.load(rev)
        cache.load(1)
    assert cache.reads == 999
    assert not cache.has(2)


def test_cached_records_and_their_protobuf_encodings_share_one_size_limit() -> None:
    cache = CountingCache()
    for rev in range(1_000):
        cache.load(rev)
    assert 30 < sum(map(cache.has, range(1_000))) <= 80  # 250 bytes each, with overhead
    for rev in range(100):
        cache.load(rev, Encoding.PROTOBUF)
    assert not any(map(cache.has, range(1_000)))


def test_a_record_larger_than_the_cache_limit_stays_cached_until_the_next_record_is_loaded() -> None:
    cache = CountingCache(bytes_max=10)
    for rev in (1, 2):
        cache.load(rev)
    assert (cache.has(1), cache.has(2)) == (False, True)
