"""Incremental HashKV with concurrent writes. test_store_beside_etcd compares the hashes with etcd's."""

from contextlib import closing

import pytest

from tests.harness.work import counting
from tests.storage.applying import do
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.scheduling.slicing import SliceSize, run_to_completion
from trioetcd.storage.engine import LevelEngine, MemoryEngine
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.hash import HashKv, hash_in_slices


@pytest.fixture
def machine() -> StateMachine:
    machine = StateMachine.open(engine=MemoryEngine(), slice_size=SliceSize(keys=1))
    do(machine, *(m.PutRequest(key=b"k%d" % (number % 3), value=b"v") for number in range(20)))
    do(machine, m.DeleteRangeRequest(key=b"k1"), m.CompactionRequest(revision=10))
    return machine


def test_writes_between_hashing_steps_do_not_change_the_resulting_hash(machine: StateMachine) -> None:
    expected = machine.store.hash_kv()
    steps = hash_in_slices(machine.store)
    for _ in range(10):
        next(steps)
        do(machine, m.PutRequest(key=b"k0"), m.PutRequest(key=b"new"))
        machine.store.compaction.run_slice(1)
    assert run_to_completion(steps) == expected
    assert machine.store.hash_kv(expected.revision) == expected
    assert machine.store.hash_kv() != expected


def test_hashing_yields_between_large_values() -> None:
    machine = StateMachine.open(engine=MemoryEngine())
    do(machine, *(m.PutRequest(key=b"%d" % number, value=bytes(600_000)) for number in range(10)))
    assert len(list(hash_in_slices(machine.store))) == 5


@pytest.mark.parametrize("is_empty", [False, True])
def test_a_concurrent_compaction_does_not_change_the_hash(machine: StateMachine, is_empty: bool) -> None:
    if is_empty:
        do(machine, m.DeleteRangeRequest(key=b"k", range_end=b"l"))
    expected, steps = machine.store.hash_kv(), hash_in_slices(machine.store)
    next(steps)
    do(machine, m.PutRequest(key=b"new"))
    do(machine, m.CompactionRequest(revision=15 if is_empty else machine.store.revision))
    for _ in range(10):
        machine.store.compaction.run_slice()
    assert run_to_completion(steps) == expected


def test_hashing_fails_as_compacted_if_it_delays_a_compaction_for_too_long(machine: StateMachine) -> None:
    steps = hash_in_slices(machine.store, 15)
    next(steps)
    do(machine, m.CompactionRequest(revision=16))
    machine.store.compaction.finish()
    with pytest.raises(ApiError) as caught:
        next(steps)
    assert caught.value == ApiError.of(ErrorKind.COMPACTED)


@pytest.mark.parametrize(("revision", "kind"), [(9, ErrorKind.COMPACTED), (99, ErrorKind.FUTURE_REV)])
def test_compacted_and_future_revisions_cannot_be_hashed(machine: StateMachine, revision: int, kind: ErrorKind) -> None:
    with pytest.raises(ApiError) as caught:
        machine.store.hash_kv(revision)
    assert caught.value == ApiError.of(kind)


def test_a_compaction_does_not_change_the_hash_at_its_revision(machine: StateMachine) -> None:
    store = machine.store
    hashes, compaction = store.compaction_hashes, store.compaction
    while hashes.run_slice() or compaction.run_slice():
        """Finish the first compaction."""
    before = run_to_completion(hashes.for_revision(15))
    assert before.compact_revision == 10
    do(machine, m.CompactionRequest(revision=15), m.CompactionRequest(revision=18))
    assert run_to_completion(hashes.for_revision(15)) == before, (
        "the hash must not change while the compaction is running"
    )
    while hashes.run_slice() or compaction.run_slice():
        """Finish the remaining compactions."""
    assert run_to_completion(hashes.for_revision(15)) == before
    assert run_to_completion(hashes.for_revision(18)).compact_revision == 15
    assert store.hash_kv(18).compact_revision == 18, (
        "hash_kv must report the latest compact revision (18), not the previous compact revision (15)"
    )
    restarted = StateMachine.open(engine=machine.engine).store
    assert run_to_completion(restarted.compaction_hashes.for_revision(18)) == restarted.hash_kv(18) == store.hash_kv(18)


def test_computing_a_compaction_hash_does_not_block_reclaiming_disk_space(tmp_path) -> None:
    engine = LevelEngine.open(tmp_path / "db", create=True)
    with closing(StateMachine.open(engine=engine, slice_size=SliceSize(keys=5))) as machine:
        store = machine.store
        do(machine, *(m.PutRequest(key=b"k%d" % (number % 50), value=bytes(10_000)) for number in range(200)))
        do(machine, m.CompactionRequest(revision=191))
        while store.compaction_hashes.run_slice() or store.compaction.run_slice():
            pass
        expected = store.hash_kv(201)
        do(machine, m.CompactionRequest(revision=201))
        engine.compact()
        assert store.compaction_hashes.run_slice()

        assert store.compaction.delete_obsolete(201)
        engine.compact()
        assert all(store.compaction_hashes.run_slice() for _ in range(8))
        engine.flush()  # LevelDB deletes unused tables after its next flush or merge

        assert engine.size_bytes() < 700_000
        assert run_to_completion(store.compaction_hashes.for_revision(201)) == expected


def test_the_hashes_of_the_last_ten_compactions_are_kept(machine: StateMachine) -> None:
    hashes = machine.store.compaction_hashes
    for _ in range(12):
        do(machine, m.PutRequest(key=b"k0"))
        do(machine, m.CompactionRequest(revision=machine.store.revision))
        while hashes.run_slice():
            """Finish each hash."""
    newest = machine.store.revision
    assert run_to_completion(hashes.for_revision(newest - 9)).revision == newest - 9
    with pytest.raises(ApiError):
        run_to_completion(hashes.for_revision(newest - 10))


def test_compactions_that_are_due_together_share_one_scan_and_keep_their_hashes() -> None:
    def hash_compactions(*, together: bool) -> tuple[list[HashKv], int]:
        machine = StateMachine.open(engine=MemoryEngine(), slice_size=SliceSize(keys=7))
        hashes, revisions, read_bytes = machine.store.compaction_hashes, [], 0
        do(machine, *(m.PutRequest(b"k%d" % number, bytes(1000)) for number in range(100)))
        for number in range(10):
            do(machine, m.PutRequest(b"k%d" % number), m.DeleteRangeRequest(b"k1%d" % number))
            revisions.append(machine.store.revision - number % 2)
            do(machine, m.CompactionRequest(revisions[-1]))
            if not together or number == 9:
                with counting() as work:
                    while hashes.run_slice() or machine.store.compaction.run_slice():
                        pass
                read_bytes += work.read_bytes
        return [run_to_completion(hashes.for_revision(revision)) for revision in revisions], read_bytes

    (shared, shared_bytes), (separate, separate_bytes) = (hash_compactions(together=one) for one in (True, False))
    assert shared == separate
    assert shared_bytes < separate_bytes / 8


def test_a_hash_fails_if_a_compaction_overtakes_it_before_it_reads_any_record(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("trioetcd.storage.mvcc.compaction.HELD_SLICES_MAX", 0)
    machine = StateMachine.open(engine=MemoryEngine(), slice_size=SliceSize(keys=5))
    do(machine, m.PutRequest(key=b"z"), m.CompactionRequest(revision=2), m.PutRequest(key=b"z"))
    do(machine, *(m.PutRequest(key=b"a%d" % number) for number in range(5)))
    steps = hash_in_slices(machine.store, 3)
    next(steps)  # the first slice of the index holds only keys that are newer than revision 3
    do(machine, m.PutRequest(key=b"z"), m.CompactionRequest(revision=9))
    machine.store.compaction.finish()
    with pytest.raises(ApiError) as caught:
        run_to_completion(steps)
    assert caught.value == ApiError.of(ErrorKind.COMPACTED)
