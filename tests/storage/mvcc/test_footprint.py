"""The estimate of the index's memory follows every kind of change, and the index keeps within it."""

import tracemalloc
from random import Random

import pytest

from tests.simulation.state_checks import copy_of
from tests.storage.applying import do
from trioetcd.api import messages as m
from trioetcd.scheduling.slicing import run_to_completion
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.index import KeyIndex
from trioetcd.storage.mvcc.revision import revision
from trioetcd.storage.mvcc.usage import index_costs, measure_history


@pytest.fixture
def traced():
    tracemalloc.start()
    yield tracemalloc.get_traced_memory
    tracemalloc.stop()


def test_a_compaction_frees_what_was_predicted_and_a_restart_has_the_same_estimate():
    random, machine = Random(1), StateMachine.open(engine=MemoryEngine())
    store, footprint = machine.store, machine.store.index.footprint
    for _ in range(30):
        for _ in range(20):
            key = b"k" * random.randint(1, 12)
            deletions = m.DeleteRangeRequest(key), m.DeleteRangeRequest(key, key + b"kkk")
            do(machine, random.choice([m.PutRequest(key), m.PutRequest(key), *deletions]))
        assert run_to_completion(machine.scan(machine.engine)).keys.footprint == footprint
        history = run_to_completion(measure_history(store, costs=index_costs, records_per_slice=random.randint(1, 4)))
        main, freed_bytes = history.find_revision(random.randint(1, history.size_bytes))
        expected = footprint.history_bytes - freed_bytes
        do(machine, m.CompactionRequest(main))
        store.compaction.finish()
        assert footprint.history_bytes == expected


@pytest.mark.parametrize("is_loaded", [False, True])
@pytest.mark.parametrize("count", [2, 3, 4])
def test_a_key_is_stored_once(is_loaded, count, traced):
    def build():
        records = ((bytes(1_000_000), revision(main, 0, tombstone=main == 3)) for main in range(1, count + 1))
        if is_loaded:
            return run_to_completion(KeyIndex.build(records))
        index = KeyIndex()
        for key, rev in records:
            index.add(key, rev)
        return index

    index = build()
    assert traced()[0] < 1_200_000
    assert index.live_count + index.dead_count == 1


def test_a_compaction_does_not_copy_the_revisions_that_it_keeps(request):
    index = run_to_completion(KeyIndex.build((b"hot", revision(main, 0)) for main in range(1, 20_001)))
    traced = request.getfixturevalue("traced")
    assert len(index.compact(b"hot", 2001)) == 2000
    assert traced()[1] < 3 * 8 * 2000


def test_a_compaction_spreads_the_rebuilding_of_shards_evenly(monkeypatch):
    """With millions of keys, rebuilding many shards in consecutive slices would cause an election."""
    keys = [b"%016x" % number for number in range(100_000)]
    records = ((key, revision(main, sub)) for main in (2, 3) for sub, key in enumerate(keys))
    index, rebuilt = run_to_completion(KeyIndex.build(records, None)), []
    monkeypatch.setattr("trioetcd.storage.mvcc.index.rebuild", rebuilt.append)
    for start in range(0, 15_000, 500):
        rebuilt.clear()
        for key in keys[start : start + 500]:
            index.compact(key, 3)
        assert 0 < sum(map(len, rebuilt)) < 20 * 500


@pytest.mark.parametrize("main", [2, 2_000_000_000])
@pytest.mark.parametrize("is_loaded", [False, True])
def test_a_deletion_takes_no_memory_in_the_index(is_loaded, main, traced):
    def allocated_bytes():
        """CPython rounds each small object up to 16 bytes."""
        return sum(-(-one.size // 16) * 16 for one in tracemalloc.take_snapshot().traces)

    keys, index = [b"%032d" % number for number in range(5000)], KeyIndex()
    if is_loaded:
        records = ((key, int.from_bytes(revision(main, sub).to_bytes(12))) for sub, key in enumerate(keys))
        index = run_to_completion(KeyIndex.build(records))
    else:
        for sub, key in enumerate(keys):
            index.add(key, revision(main, 0) + 2 * sub)
    before = allocated_bytes()
    index.add_tombstones(keys, range(revision(main + 1, 0, tombstone=True), revision(main + 1, len(keys)), 2))
    assert allocated_bytes() - before < 2 * len(keys)
    assert (index.at(keys[7], main), index.at(keys[7], main + 1)) == (revision(main, 7), 0)


def test_a_compaction_frees_the_keys_that_its_own_revision_deleted_but_keeps_their_records():
    machine = StateMachine.open(engine=(engine := MemoryEngine()))
    do(machine, m.PutRequest(b"a"), m.PutRequest(b"b"), m.DeleteRangeRequest(b"a", b"c"), m.CompactionRequest(4))
    for one in (machine, StateMachine.open(engine=(copy := copy_of(engine))), None):  # the last has only tombstones
        store = (machine := one or StateMachine.open(engine=copy)).store
        store.compaction.finish()
        assert (store.index.footprint.history_bytes, len([*store.records(0, 4)])) == (0, 2)
        assert store.compaction.count_stored(4, 4) == 2
    do(machine, m.PutRequest(b"c"), m.CompactionRequest(5))
    store.compaction.finish()
    assert len([*store.records(0, 5)]) == store.compaction.count_stored(0, 5) == 1
