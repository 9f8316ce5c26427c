"""Compaction knows the size of each record that it drops, without reading the record."""

import tracemalloc
from random import Random

import pytest

from tests.storage.applying import do
from trioetcd.api import messages as m
from trioetcd.storage.engine import MemoryEngine
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.revision import revision
from trioetcd.storage.mvcc.sizes import RecordSizes
from trioetcd.storage.schema import REVISION_PREFIX, prefix_end


@pytest.mark.parametrize("is_restarted", [False, True])
def test_compaction_updates_the_size_in_use_without_reading_records(monkeypatch, is_restarted: bool) -> None:
    engine = MemoryEngine()
    machine = StateMachine.open(engine=engine)
    for size in (0, 100, (4 << 20) - 41, (4 << 20) - 40, 5 << 20, 20_000):
        do(machine, m.PutRequest(key=b"key", value=bytes(size)), m.PutRequest(key=b"deleted", value=b"value"))
    do(machine, m.DeleteRangeRequest(key=b"deleted"), m.PutRequest(key=b"last"))
    do(machine, m.CompactionRequest(revision=machine.store.revision))
    if is_restarted:
        machine = StateMachine.open(engine=engine)
    with monkeypatch.context() as patch:
        for read in ("get", "range", "view"):
            patch.setattr(engine, read, lambda *_: pytest.fail("compaction read the engine"))
        machine.store.compaction.finish()
    kept = [raw for _, raw in engine.range(REVISION_PREFIX, prefix_end(REVISION_PREFIX))]
    assert len(kept) == 2
    assert machine.used_bytes == sum(map(len, kept))


def test_the_record_size_index_frees_memory_when_entries_are_removed() -> None:
    random = Random(1)
    added = [(revision(2**60 + main, sub), random.randrange(9999)) for main in range(2000) for sub in range(10)]
    removed = random.sample(added, len(added) - 10)
    tracemalloc.start()
    try:
        sizes = RecordSizes()
        for rev, size_bytes in added:
            sizes.add(rev, size_bytes)
        assert tracemalloc.get_traced_memory()[0] < 10 * len(added)
        assert all(sizes.pop(rev) == size_bytes for rev, size_bytes in removed)
        assert tracemalloc.get_traced_memory()[0] < 5000
    finally:
        tracemalloc.stop()
