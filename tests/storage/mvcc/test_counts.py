"""Operation counts match the metrics recorded from etcd 3.5.1."""

import pytest

from tests.storage.applying import do
from trioetcd.api import messages as m
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.txn import read_txn


def counted(machine: StateMachine) -> tuple[int, int, int, int, int]:
    counts = machine.counts
    return counts.ranges, counts.puts, counts.deletes, counts.txns, counts.put_bytes


@pytest.fixture
def machine() -> StateMachine:
    """A state machine in which the key `a` has the value `xxy`."""
    machine = StateMachine.open(engine=MemoryEngine())
    do(machine, m.PutRequest(b"a", b"xxy"))
    return machine


def put(key: bytes = b"c", *, prev_kv: bool = False) -> m.RequestOp:
    return m.RequestOp(request_put=m.PutRequest(key, b"1", prev_kv=prev_kv))


def get(key: bytes = b"c") -> m.RequestOp:
    return m.RequestOp(request_range=m.RangeRequest(key))


def delete(key: bytes = b"a", *, prev_kv: bool = False) -> m.RequestOp:
    return m.RequestOp(request_delete_range=m.DeleteRangeRequest(key, prev_kv=prev_kv))


def txn(*ops: m.RequestOp, guards: int = 0) -> m.TxnRequest:
    guard = m.Compare(target=m.CompareTarget.VERSION, key=b"a", version=1)
    return m.TxnRequest(compare=[guard] * guards, success=list(ops))


CASES: list[tuple[object, tuple[int, int, int, int, int]]] = [
    (m.PutRequest(b"c", b"12"), (0, 1, 0, 0, 3)),
    (m.PutRequest(b"a", b"xxy", prev_kv=True), (1, 1, 0, 1, 4)),
    (m.PutRequest(b"a", ignore_value=True), (1, 1, 0, 1, 4)),
    (m.PutRequest(b"c", lease=99), (0, 0, 0, 0, 0)),
    (m.DeleteRangeRequest(b"z"), (0, 0, 1, 0, 0)),
    (m.DeleteRangeRequest(b"a", b"z"), (0, 0, 1, 0, 0)),
    (m.DeleteRangeRequest(b"a", prev_kv=True), (1, 0, 1, 1, 0)),
    (txn(put(), guards=1), (1, 1, 0, 0, 2)),
    (txn(put(), guards=2), (2, 1, 0, 1, 2)),
    (txn(put(), put(b"d"), get(), delete()), (1, 2, 1, 1, 4)),
    (txn(put(b"a", prev_kv=True)), (1, 1, 0, 1, 2)),
    (txn(delete(prev_kv=True)), (1, 0, 1, 1, 0)),
    (txn(m.RequestOp(request_txn=txn(put()))), (0, 1, 0, 0, 2)),
    (txn(), (0, 0, 0, 0, 0)),
]


@pytest.mark.parametrize(("op", "expected"), CASES)
def test_requests_increment_the_operation_counters_as_in_etcd(
    machine: StateMachine, op: object, expected: tuple[int, ...]
) -> None:
    before = counted(machine)
    do(machine, op)
    assert tuple(now - then for now, then in zip(counted(machine), before, strict=True)) == expected


def test_a_read_only_transaction_counts_one_range_per_compare_and_per_get(machine: StateMachine) -> None:
    read_txn(machine.store, txn(get(), guards=1))
    assert counted(machine) == (2, 1, 0, 1, 4)
    read_txn(machine.store, txn(get()))
    assert counted(machine) == (3, 1, 0, 1, 4)


def test_lease_revocation_counts_one_delete_per_key(machine: StateMachine) -> None:
    do(machine, m.LeaseGrantRequest(60, 7), m.PutRequest(b"l", lease=7), m.PutRequest(b"m", lease=7))
    do(machine, m.LeaseRevokeRequest(7))
    assert counted(machine) == (0, 3, 2, 1, 6)


def test_operation_counters_survive_a_state_machine_reload(machine: StateMachine) -> None:
    machine.reload(MemoryEngine())
    do(machine, m.PutRequest(b"c"))
    assert counted(machine) == (0, 2, 0, 0, 5)


def test_keys_removed_by_compaction_are_counted(machine: StateMachine) -> None:
    do(machine, m.PutRequest(b"a"), m.PutRequest(b"a"))
    do(machine, m.CompactionRequest(revision=machine.store.revision))
    while machine.store.compaction.run_slice():
        pass
    assert machine.counts.compacted_keys == 2
