"""Filters, sorts and comparisons read each record once, and the numbers that they cache never change a result."""

import operator
from dataclasses import replace
from random import Random

import pytest

from tests.storage.applying import do, txn
from tests.storage.mvcc.range_model import change, model, protobuf, random_range
from trioetcd.api import json_codec, proto_codec
from trioetcd.api import messages as m
from trioetcd.api.large_responses import json_slices
from trioetcd.api.schema import Encoding
from trioetcd.scheduling.slicing import SLICE_SIZE, SliceSize, Unfinished, complete, first_slice
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.reader import read_range
from trioetcd.storage.mvcc.txn import read_txn

EVERYTHING = m.RangeRequest(b"k", b"l")
OLDEST = replace(EVERYTHING, limit=1, sort_order=m.SortOrder.ASCEND, sort_target=m.SortTarget.CREATE)
FIELDS = {"VERSION": "version", "CREATE": "create_revision", "MOD": "mod_revision", "LEASE": "lease", "VALUE": "value"}
RESULTS = {"EQUAL": operator.eq, "NOT_EQUAL": operator.ne, "GREATER": operator.gt, "LESS": operator.lt}


def comparing(target: str, result: str, operand: int | bytes) -> m.TxnRequest:
    fields = {FIELDS[target]: operand}
    return m.TxnRequest([m.Compare(m.CompareResult[result], m.CompareTarget[target], b"k", range_end=b"l", **fields)])


def filled(size: SliceSize = SLICE_SIZE) -> StateMachine:
    machine = StateMachine.open(engine=MemoryEngine(), slice_size=size)
    do(machine, *(m.PutRequest(b"k%03d" % number, bytes(60)) for number in range(100)))
    return machine


def reads_per_slice(machine: StateMachine, request: m.TxnRequest) -> list[int]:
    """Count the records that are read to select or compare keys, without those of the response."""
    store, counts = machine.store, [0]

    def record(rev: int) -> bytes:
        counts[-1] += 1
        return store.cache.peek(rev)

    store.record = record
    response = read_txn(store, request)
    while isinstance(response, Unfinished):
        counts.append(0)
        response = first_slice(response.slices)
    return counts


READS = {
    "oldest": (txn(OLDEST), 100),
    "predecessor": (txn(replace(OLDEST, sort_order=m.SortOrder.DESCEND, max_create_revision=90)), 100),
    "by version": (txn(replace(OLDEST, sort_target=m.SortTarget.VERSION)), 100),
    "changed since": (txn(replace(EVERYTHING, min_mod_revision=90)), 0),
    "unchanged": (comparing("MOD", "LESS", 1_000), 0),
    "no lease": (comparing("LEASE", "EQUAL", 0), 100),
    "early mismatch": (comparing("LEASE", "EQUAL", 7), 16),
}


@pytest.mark.parametrize("name", READS)
def test_a_repeated_request_reads_no_records(name: str) -> None:
    machine, (request, first_reads) = filled(), READS[name]
    assert [sum(reads_per_slice(machine, request)) for _ in range(2)] == [first_reads, 0]


@pytest.mark.parametrize("size", [SliceSize(records=5), SliceSize(size_bytes=500)], ids=["records", "bytes"])
def test_uncached_records_are_read_in_slices(size: SliceSize) -> None:
    for request in (txn(OLDEST), READS["predecessor"][0], READS["no lease"][0], comparing("VALUE", "LESS", b"v")):
        counts = reads_per_slice(filled(size), request)
        assert (max(counts), sum(counts)) == (5, 100)


def test_a_range_compares_like_one_key_with_an_unknown_target_or_operator() -> None:
    store = filled().store
    for result, target in [(9, m.CompareTarget.VALUE), (9, m.CompareTarget.LEASE), (0, 9), (1, 9)]:
        for key, end in [(b"k000", b"l"), (b"x", b"y")]:
            expected = result != 1 and not (key == b"x" and target == m.CompareTarget.VALUE)
            assert read_txn(store, m.TxnRequest([m.Compare(result, target, key, range_end=end)])).succeeded == expected


def random_history(random: Random) -> MemoryEngine:
    """Every history uses the same revisions, for other keys, versions, leases and values."""
    machine = StateMachine.open(engine=MemoryEngine())
    do(machine, m.LeaseGrantRequest(60, -7))
    for _ in range(25):
        keys = [b"k%02d" % number for number in random.sample(range(50), 3)]
        do(machine, txn(*(m.PutRequest(key, random.randbytes(1), random.choice([0, -7])) for key in keys)))
    return machine.engine.base


def check_range(machine: StateMachine, request: m.RangeRequest) -> None:
    expected = model(machine, request)
    as_protobuf, as_json = (replace(complete(read_range(machine.store, request, one)), header=None) for one in Encoding)
    assert protobuf(as_protobuf) == proto_codec.encode(expected), request
    assert b"".join(json_slices(as_json)) == json_codec.encode(expected), request
    assert machine.store.range(request) == expected, request


def check_comparison(machine: StateMachine, random: Random) -> None:
    target, result = random.choice([*FIELDS]), random.choice([*RESULTS])
    if found := [getattr(kv, FIELDS[target]) for kv in model(machine, EVERYTHING).kvs]:
        operand = random.choice([min(found), max(found), found[-1], max(found) * 2])
        request, expected = comparing(target, result, operand), all(RESULTS[result](one, operand) for one in found)
        assert complete(read_txn(machine.store, request)).succeeded == expected, request
        assert do(machine, request)[0].succeeded == expected, request


@pytest.mark.parametrize("cache_bytes", [10_000, 1_000_000], ids=["evicting", "roomy"])
@pytest.mark.parametrize("size", [SLICE_SIZE, SliceSize(keys=11, records=4, size_bytes=200)], ids=["whole", "sliced"])
def test_results_match_the_engine_across_writes_and_changes_of_history(size: SliceSize, cache_bytes: int) -> None:
    random = Random(f"{size} {cache_bytes}")
    machine = StateMachine.open(engine=random_history(random), slice_size=size, cache_bytes=cache_bytes)
    for _ in range(6):
        overtaken, expected = read_range(machine.store, OLDEST), model(machine, OLDEST)
        machine.reload(random_history(random))
        assert [*complete(overtaken).kvs] == expected.kvs
        for step in range(15):
            check_range(machine, random_range(machine, random))
            check_comparison(machine, random)
            assert machine.store.cache.lists.size_bytes <= cache_bytes
            if step % 4 == 3:
                change(machine, random)
