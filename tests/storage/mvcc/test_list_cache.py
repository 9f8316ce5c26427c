"""Lists are served from the cache, within its limit, and never with the records of another history."""

import tracemalloc
from collections.abc import Sequence
from dataclasses import replace
from random import Random

import pytest

from tests.storage.applying import do, txn
from trioetcd.api import messages as m
from trioetcd.api import proto_codec
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.api.large_responses import proto_slices
from trioetcd.api.schema import Encoding
from trioetcd.scheduling.slicing import SLICE_SIZE, SliceBudget, SliceSize, Unfinished, complete, run_to_completion
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.cache import RecordCache
from trioetcd.storage.mvcc.reader import read_range
from trioetcd.storage.mvcc.txn import read_txn
from trioetcd.storage.mvcc.versions import RecordView

CACHE_BYTES = 1_000_000
FORM = Encoding.PROTOBUF, False
EVERYTHING = m.RangeRequest(b"k", b"l")
SLICES = pytest.mark.parametrize("size", [SLICE_SIZE, SliceSize(keys=7, records=5)], ids=["one slice", "many slices"])


def data_of(rev: int) -> bytes:
    return b"%0100d" % rev  # 250 bytes with overhead, so lists have room for about 3,000


class CountingCache(RecordCache):
    def __init__(self) -> None:
        super().__init__(self.read, CACHE_BYTES)
        self.reads = 0

    def read(self, rev: int) -> bytes:
        self.reads += 1
        return data_of(rev)

    def misses_of_list(self, revs: Sequence[int], bytes_max: int = CACHE_BYTES) -> int:
        before, start = self.reads, 0
        while part := revs[start : start + 100]:
            kvs = self.load_list(FORM, part, lambda missing: [*map(self.read, missing)], bytes_max)
            assert kvs == [*map(data_of, part[: len(kvs)])]
            start += len(kvs)
        return self.reads - before

    def misses_of_keys(self, revs: Sequence[int]) -> int:
        before = self.reads
        assert [*map(self.load, revs)] == [*map(data_of, revs)]
        return self.reads - before


def test_a_repeated_list_reads_only_its_new_revisions() -> None:
    cache, revs = CountingCache(), [*range(2_000)]
    assert [cache.misses_of_list(revs), cache.misses_of_list(revs)] == [2_000, 0]
    revs[::50] = range(5_000, 5_040)
    assert [cache.misses_of_list(revs), cache.misses_of_list(revs)] == [40, 0]


def test_a_long_scan_evicts_neither_other_lists_nor_recent_keys_nor_itself() -> None:
    cache, listed, keys, scanned = CountingCache(), range(1_000), range(1_000, 1_500), range(10_000, 30_000)
    cache.misses_of_list(listed)
    cache.misses_of_keys(keys)
    assert [cache.misses_of_list(scanned) for _ in range(3)] == [20_000, 18_100, 18_100]
    assert (cache.misses_of_list(listed), cache.misses_of_keys(keys)) == (0, 0)


def test_a_repeated_list_enters_a_full_cache() -> None:
    cache = CountingCache()
    cache.misses_of_list(range(10_000, 30_000))
    misses = [cache.misses_of_list(range(1_000)) for _ in range(4)]
    assert (misses[0], misses[-1]) == (1_000, 0)


def test_single_keys_regain_the_space_of_a_list() -> None:
    cache, keys = CountingCache(), range(1_900)  # nearly one generation
    cache.misses_of_list(range(10_000, 30_000))
    cache.misses_of_keys(range(100_000, 115_000))
    assert cache.lists.size_bytes == 0
    assert [cache.misses_of_keys(keys) for _ in range(2)] == [1_900, 0]


def test_lists_and_single_keys_together_stay_within_the_limit() -> None:
    random = Random(1)
    tracemalloc.start()
    try:
        cache, most_bytes = CountingCache(), 0
        for _ in range(30):
            start = 1_000 * random.randrange(8)
            revs = range(start, start + random.choice([50, 1_000, 4_000]))
            random.choice([cache.misses_of_list, cache.misses_of_keys])(revs)
            most_bytes = max(most_bytes, tracemalloc.get_traced_memory()[0])
    finally:
        tracemalloc.stop()
    assert CACHE_BYTES / 2 < most_bytes < 1.1 * CACHE_BYTES


@pytest.mark.parametrize("cached", [range(0), range(0, 100, 2), range(5, 100), range(100)])
def test_a_slice_ends_with_the_pair_that_reaches_its_size(cached: range) -> None:
    cache = CountingCache()
    cache.misses_of_list(cached)
    assert cache.load_list(FORM, range(100), lambda revs: [*map(data_of, revs[:10])], 950) == [*map(data_of, range(10))]


def filled(value: bytes, size: SliceSize = SLICE_SIZE, count: int = 40) -> StateMachine:
    machine = StateMachine.open(engine=MemoryEngine(), slice_size=size)
    do(machine, *(m.PutRequest(b"k%03d" % number, value) for number in range(count)))
    return machine


def begin(machine: StateMachine, request: m.RangeRequest = EVERYTHING) -> m.RangeResponse:
    return complete(read_range(machine.store, request, Encoding.PROTOBUF))


def receive(response: object) -> object:
    return proto_codec.decode(type(response), b"".join(run_to_completion(proto_slices(response, 1 << 30))[1]))


def values(response: m.RangeResponse) -> set[bytes]:
    return {kv.value for kv in receive(response).kvs}


def test_a_cached_page_needs_one_slice_and_is_charged_for_its_hits() -> None:
    machine = filled(b"v", count=500)
    assert isinstance(read_range(machine.store, EVERYTHING, Encoding.PROTOBUF), Unfinished)
    expected = receive(begin(machine))
    hits, count_only = SliceBudget(SLICE_SIZE), SliceBudget(SLICE_SIZE)
    page = read_range(machine.store, EVERYTHING, Encoding.PROTOBUF, hits)
    assert isinstance(page.kvs, list)
    assert receive(page) == expected
    read_range(machine.store, replace(EVERYTHING, count_only=True), Encoding.PROTOBUF, count_only)
    assert hits.cost(SLICE_SIZE) >= count_only.cost(SLICE_SIZE) + 500 // 2  # a quarter each for the index and the cache


def test_a_large_range_in_a_transaction_uses_the_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    machine = filled(b"v", count=300)
    expected = receive(begin(machine)).kvs
    monkeypatch.delattr(RecordView, "read")
    assert receive(complete(read_txn(machine.store, txn(EVERYTHING)))).responses[0].response_range.kvs == expected


@SLICES
def test_a_list_of_keys_and_a_list_of_values_do_not_share_entries(size: SliceSize) -> None:
    machine, keys_only = filled(b"v", size), replace(EVERYTHING, keys_only=True)
    assert [values(begin(machine, request)) for request in (keys_only, EVERYTHING) * 2] == [{b""}, {b"v"}] * 2


@SLICES
def test_a_swapped_store_does_not_serve_the_records_that_it_replaced(size: SliceSize) -> None:
    machine = filled(b"old", size)
    assert values(begin(machine)) == {b"old"}
    replaced = machine.store
    machine.reload(filled(b"new").engine.base)
    assert machine.store.revision == replaced.revision
    assert values(begin(machine)) == {b"new"}
    assert replaced.cache.lists.size_bytes == 0, "a stalled response would keep these entries in memory"


@pytest.mark.parametrize("is_slow_reader_first", [False, True])
def test_a_slow_reader_of_the_old_store_neither_fills_nor_reads_the_new_cache(is_slow_reader_first: bool) -> None:
    machine = filled(b"old", SliceSize(keys=7, records=5))
    slow = begin(machine)
    machine.reload(filled(b"new").engine.base)
    if is_slow_reader_first:
        assert values(slow) == {b"old"}
    assert values(begin(machine)) == {b"new"}
    assert values(slow) == {b"old"}


@SLICES
def test_a_refused_transaction_leaves_no_entry_for_the_revision_that_it_would_have_had(size: SliceSize) -> None:
    machine = filled(b"old", size)
    keys = [b"k%03d" % number for number in range(40)]
    refused = txn(*(m.PutRequest(key, b"refused") for key in keys), EVERYTHING, m.PutRequest(b"x", lease=7))
    assert do(machine, refused) == [ApiError.of(ErrorKind.LEASE_NOT_FOUND)]
    assert values(begin(machine)) == {b"old"}
    do(machine, txn(*(m.PutRequest(key, b"new") for key in keys)))
    assert values(begin(machine)) == {b"new"}


@SLICES
def test_a_cached_revision_is_refused_once_it_is_compacted(size: SliceSize) -> None:
    machine = filled(b"old", size)
    past = replace(EVERYTHING, revision=machine.store.revision)
    assert values(begin(machine, past)) == {b"old"}
    do(machine, m.PutRequest(b"k000", b"new"), m.CompactionRequest(past.revision + 1))
    with pytest.raises(ApiError, match="compacted"):
        begin(machine, past)


def test_the_hash_comes_from_the_engine_and_not_from_the_cache() -> None:
    machine, other = filled(b"old"), filled(b"new")
    assert values(begin(machine)) == {b"old"}
    machine.engine.base.write([*other.store.records(0, other.store.revision)])
    assert machine.store.hash_kv() == other.store.hash_kv()
