"""Compacted records may linger in the engine without affecting the state, its size in use, or its snapshots."""

from random import Random

import pytest

from tests.storage.applying import do
from trioetcd.api import messages as m
from trioetcd.storage.engine import MemoryEngine, Reader
from trioetcd.storage.machine import EMPTY_BYTES, StateMachine
from trioetcd.storage.mvcc.compaction import HELD_SLICES_MAX
from trioetcd.storage.mvcc.records import decode_record


def records(reader: Reader) -> list[tuple[bytes, bytes]]:
    return list(reader.range(b"r", b"s"))


@pytest.mark.parametrize("seed", range(8))
def test_lazy_and_immediate_deletion_of_compacted_records_give_the_same_state(seed: int) -> None:
    random, engine = Random(seed), MemoryEngine()
    lazy, eager = StateMachine.open(engine=engine), StateMachine.open(engine=MemoryEngine())
    for machine in (lazy, eager):
        do(machine, m.PutRequest(key=b"ballast", value=bytes(EMPTY_BYTES)))
    views = []
    for _ in range(40):
        for _ in range(random.randrange(1, 8)):
            key = b"%d" % random.randrange(6)
            put = m.PutRequest(key=key, value=bytes(random.randrange(99)))
            op = random.choice([put, put, m.DeleteRangeRequest(key=key), m.DeleteRangeRequest(key=key, range_end=b"9")])
            do(lazy, op)
            do(eager, op)
        skipped, kept = random.choice([0, 700]), random.randrange(3)
        for machine in (lazy, eager):
            if skipped:  # spreads each key's history over several buckets
                machine.store.skip_revisions(skipped)
            do(machine, m.CompactionRequest(revision=machine.store.revision - kept))
        eager.store.compaction.finish()
        lazy.store.compaction.run_slice(random.randrange(1, 9))
        lazy.store.compaction.delete_obsolete(random.randrange(lazy.store.revision), random.randrange(1, 6))
        if random.random() < 0.4:
            lazy = StateMachine.open(engine=engine)
        assert lazy.digest() == eager.digest()
        while lazy.store.compaction.run_slice():
            pass
        assert lazy.used_bytes == sum(len(record) for _, record in records(eager.engine))
        views.append((lazy.view()[1], records(eager.engine)))
    assert len(records(engine)) > len(records(eager.engine))
    lazy.store.compaction.finish()
    assert records(engine) == records(eager.engine)
    assert lazy.store.compaction.obsolete.size_bytes == 0
    for view, expected in views:
        assert records(view) == expected


def test_a_reader_delays_only_compactions_requested_after_it_started() -> None:
    machine = StateMachine.open(engine=MemoryEngine())
    compaction = machine.store.compaction
    do(machine, *[m.PutRequest(key=b"k")] * 9, m.CompactionRequest(revision=5))
    with compaction.held():
        do(machine, m.CompactionRequest(revision=8))
        assert all(compaction.run_slice() for _ in range(5))
        assert compaction.finished_revision == 5
        assert machine.store.index.at(b"k", 5)
    assert not compaction.run_slice()
    assert not machine.store.index.at(b"k", 5)


def test_a_stuck_reader_delays_only_one_compaction_and_only_until_a_timeout() -> None:
    machine = StateMachine.open(engine=MemoryEngine())
    compaction = machine.store.compaction
    with compaction.held():
        do(machine, *[m.PutRequest(key=b"k")] * 9, m.CompactionRequest(revision=5))
        assert all(compaction.run_slice() for _ in range(HELD_SLICES_MAX))
        assert not compaction.run_slice()
        do(machine, m.CompactionRequest(revision=8))
        assert not compaction.run_slice()


def test_compaction_removes_a_tombstone_even_if_the_key_is_recreated_meanwhile() -> None:
    machine = StateMachine.open(engine=MemoryEngine())
    store = machine.store
    for op in (m.PutRequest(b"c"), m.DeleteRangeRequest(b"c"), m.PutRequest(b"a"), m.CompactionRequest(revision=3)):
        do(machine, op)
    store.compaction.finish()  # only the tombstone of `c` is left
    do(machine, m.CompactionRequest(revision=4))
    do(machine, m.PutRequest(b"c"))
    store.compaction.finish()
    stored = [decode_record(raw) for _, raw in store.records(0, store.revision)]
    assert [(kv.key, kv.mod_revision) for kv in stored] == [(b"a", 4), (b"c", 5)]
