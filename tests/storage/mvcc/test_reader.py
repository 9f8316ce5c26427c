"""The range reader matches a simple model, whatever is written and compacted between its steps."""

from dataclasses import replace
from random import Random

import pytest

from tests.storage.applying import do, entry, finish
from tests.storage.mvcc.range_model import change, model, protobuf, random_range
from trioetcd.api import json_codec, proto_codec
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.api.large_responses import json_slices
from trioetcd.api.schema import Encoding
from trioetcd.scheduling.slicing import SliceSize, Unfinished, complete, first_slice, run_to_completion
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc import go_sort, journal, reader, sort_runs
from trioetcd.storage.mvcc.reader import StoredKvs, read_range
from trioetcd.storage.mvcc.txn import read_txn


@pytest.mark.parametrize("followed_max", [0, 10_000])
@pytest.mark.parametrize("seed", range(8))
def test_incremental_range_reads_match_a_reference_model(
    seed: int, followed_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(go_sort, "FOLLOWED_MAX", followed_max)
    monkeypatch.setattr(sort_runs, "FOLLOWED_MAX", followed_max)
    monkeypatch.setattr(journal, "ENTRIES_MAX", 5 if seed % 2 else 1000)
    random = Random(f"{seed} large range")
    size = SliceSize(keys=random.randint(1, 9), records=random.randint(1, 9), size_bytes=random.choice([50, 1000]))
    machine = StateMachine.open(engine=MemoryEngine(), slice_size=size)
    for _ in range(30):
        change(machine, random)
    steps = 0
    for _ in range(120):
        request = random_range(machine, random)
        expected = model(machine, request)
        encoded = replace(complete(read_range(machine.store, request, Encoding.PROTOBUF)), header=None)
        assert protobuf(encoded) == proto_codec.encode(expected)
        encoded = replace(complete(read_range(machine.store, request, Encoding.JSON)), header=None)
        assert b"".join(json_slices(encoded)) == json_codec.encode(expected)
        answer = read_range(machine.store, request)
        while isinstance(answer, Unfinished):
            change(machine, random)
            answer = first_slice(answer.slices)
            steps += 1
        kvs = answer.kvs
        if isinstance(answer.kvs, StoredKvs):
            kvs = []
            assert len(answer.kvs) == len(expected.kvs)
            for part in answer.kvs.slices():
                assert 0 < len(part) <= size.records
                kvs += part
                change(machine, random)
            assert list(answer.kvs) == kvs
            assert protobuf(answer) == proto_codec.encode(replace(answer, kvs=kvs))
            assert b"".join(json_slices(answer)) == json_codec.encode(replace(answer, kvs=kvs))
        assert m.RangeResponse(None, kvs, answer.more, answer.count) == expected, request
        change(machine, random)
    assert steps > 100


def test_compaction_resumes_after_an_abandoned_read() -> None:
    machine = StateMachine.open(engine=MemoryEngine(), slice_size=SliceSize(keys=1))
    do(machine, *(m.PutRequest(key=b"%d" % (number % 4)) for number in range(20)))
    reading = read_range(machine.store, m.RangeRequest(key=b"\0", range_end=b"\0"))
    do(machine, m.CompactionRequest(revision=machine.store.revision))
    assert all(machine.store.compaction.run_slice() for _ in range(10))
    reading.slices.close()
    while machine.store.compaction.run_slice():
        continue
    assert machine.store.compaction.finished_revision == machine.store.revision


def test_a_range_read_over_the_record_or_byte_limit_of_one_step_is_returned_unfinished() -> None:
    machine = StateMachine.open(engine=MemoryEngine(), slice_size=SliceSize(keys=40, records=20, size_bytes=1000))
    everything = m.RangeRequest(key=b"\0", range_end=b"\0")
    do(machine, *(m.PutRequest(key=b"%02d" % number) for number in range(20)))
    assert len(read_range(machine.store, everything).kvs) == 20
    do(machine, m.PutRequest(key=b"99"))
    assert isinstance(read_range(machine.store, everything), Unfinished)
    few = m.RangeRequest(key=b"\0", range_end=b"\0", limit=3)
    assert read_range(machine.store, few).count == 21
    do(machine, m.DeleteRangeRequest(key=b"99"), m.PutRequest(key=b"00", value=b"x" * 2000))
    assert isinstance(read_range(machine.store, everything), Unfinished)


def test_compacted_and_future_revisions_cannot_be_read() -> None:
    machine = StateMachine.open(engine=MemoryEngine())
    do(machine, *(m.PutRequest(key=b"k") for _ in range(9)), m.CompactionRequest(revision=5))
    for revision, kind in ((4, ErrorKind.COMPACTED), (11, ErrorKind.FUTURE_REV)):
        with pytest.raises(ApiError) as caught:
            read_range(machine.store, m.RangeRequest(key=b"k", range_end=b"\0", revision=revision))
        assert caught.value == ApiError.of(kind)


@pytest.mark.parametrize("keys", [100, 2000])
def test_reading_a_page_at_an_old_revision_takes_one_step_regardless_of_the_range_size(keys: int) -> None:
    machine = StateMachine.open(engine=MemoryEngine(), slice_size=SliceSize(keys=40))
    do(machine, *(m.PutRequest(b"k%04d" % number) for number in range(keys)))
    request = m.RangeRequest(b"k", b"l", limit=10, revision=machine.store.revision)
    do(machine, m.DeleteRangeRequest(b"k0003"), m.DeleteRangeRequest(b"k0080", b"k0090"), m.PutRequest(b"k9"))
    page = read_range(machine.store, request)
    assert replace(page, header=None) == model(machine, request)
    assert page.count == keys


@pytest.mark.parametrize("is_finished", [True, False])
def test_compaction_waits_until_a_pending_prev_kv_response_is_built_or_dropped(is_finished: bool) -> None:
    machine = StateMachine.open(engine=MemoryEngine(), slice_size=SliceSize(keys=1))
    do(machine, *(m.PutRequest(b"k%02d" % number, b"v") for number in range(20)))
    before = machine.store.range(m.RangeRequest(b"k", b"l")).kvs
    results = []
    requests = m.DeleteRangeRequest(b"k", b"l", prev_kv=True), m.PutRequest(b"k19"), m.CompactionRequest(23)
    machine.apply([entry(machine, *requests)], lambda _, found: results.extend(found))
    assert all(machine.store.compaction.run_slice() for _ in range(10))
    response = run_to_completion(results[0].slices) if is_finished else None
    results.clear()
    assert not all(machine.store.compaction.run_slice() for _ in range(10))
    assert response is None or finish(response).prev_kvs == before


def test_a_response_that_would_hold_too_much_memory_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader, "HELD_BYTES_MAX", 1000)
    machine = StateMachine.open(engine=MemoryEngine())
    do(machine, *(m.PutRequest(b"k%02d" % number, bytes(100)) for number in range(20)))
    everything = m.RangeRequest(b"k", b"l")
    assert len(machine.store.range(everything).kvs) == 20
    with pytest.raises(ApiError, match="more than 1000 bytes of memory"):
        machine.store.range(replace(everything, sort_target=m.SortTarget.VALUE))
    with pytest.raises(ApiError, match="more than 1000 bytes of memory"):
        complete(read_txn(machine.store, m.TxnRequest(success=[m.RequestOp(everything)] * 7)))
    assert len(machine.store.range(m.RangeRequest(b"k", b"k03", sort_target=m.SortTarget.VALUE)).kvs) == 3
    assert complete(read_txn(machine.store, m.TxnRequest(success=[m.RequestOp(m.RangeRequest(b"k00"))] * 7))).succeeded


def test_a_read_that_stalls_compaction_for_too_long_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("trioetcd.storage.mvcc.compaction.HELD_SLICES_MAX", 3)
    machine = StateMachine.open(engine=MemoryEngine(), slice_size=SliceSize(keys=1))
    puts = [m.PutRequest(b"k%d" % number) for number in range(5)]
    do(machine, *puts)
    reading = read_range(machine.store, m.RangeRequest(b"k", b"l"))
    do(machine, *puts, m.CompactionRequest(11))
    assert not all(machine.store.compaction.run_slice() for _ in range(10))
    with pytest.raises(ApiError, match="compacted"):
        complete(reading)
