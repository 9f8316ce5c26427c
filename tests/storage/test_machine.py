"""The state machine: one write per batch, rejected requests, leases, alarms and restarts."""

import weakref
from collections.abc import Sequence
from unittest.mock import Mock

import pytest

from tests.storage.applying import do
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.raft.types import ConfState
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.internal_ops import ClusterVersionSet, LeaseExpired, LeasesRemaining, MemberAttributes
from trioetcd.storage.machine import AppliedPosition, Committed, StateMachine
from trioetcd.storage.requests import Proposal, RaftRequest
from trioetcd.storage.schema import FORMER_POSITION, POSITION
from trioetcd.util import gc_tuning as garbage


class CountingEngine(MemoryEngine):
    """An engine that records its writes and their options."""

    def __init__(self) -> None:
        super().__init__()
        self.writes: list[tuple[int, bool]] = []
        self.gets = 0

    def get(self, key: bytes, /) -> bytes | None:
        self.gets += 1
        return super().get(key)

    def write(self, batch: Sequence[tuple[bytes, bytes | None]], /, *, sync: bool = False) -> None:
        self.writes.append((len(batch), sync))
        super().write(batch, sync=sync)


def put(key: bytes, value: bytes = b"v", lease: int = 0) -> m.PutRequest:
    return m.PutRequest(key=key, value=value, lease=lease)


def revisions(results: Sequence[object]) -> list[int]:
    return [result.header.revision for result in results]  # type: ignore[attr-defined]  # responses have headers


@pytest.fixture
def engine() -> CountingEngine:
    return CountingEngine()


@pytest.fixture
def machine(engine: CountingEngine) -> StateMachine:
    return StateMachine.open(engine=engine)


def of(kind: ErrorKind) -> ApiError:
    return ApiError.of(kind)


def test_a_batch_of_entries_is_applied_with_one_storage_engine_write(
    machine: StateMachine, engine: CountingEngine
) -> None:
    proposals = [Proposal(10, (RaftRequest(put(b"a")), RaftRequest(put(b"a")))), None, Proposal(12, ())]
    batch = [Committed(index, 1, proposal) for index, proposal in enumerate(proposals, 1)]
    told: dict[int, list[object]] = {}
    writes_when_told: list[int] = []

    def on_results(proposal_id: int, results: Sequence[object]) -> None:
        told[proposal_id] = list(results)
        writes_when_told.append(len(engine.writes))

    machine.apply(batch, on_results=on_results)
    assert list(told) == [10, 12]
    assert told[10] == [m.PutResponse(m.ResponseHeader(revision=revision)) for revision in (2, 3)]
    assert told[12] == []
    assert writes_when_told == [0, 0], "apply must deliver results before it writes the batch to the storage engine"
    assert engine.writes == [(3, False)]  # two versions, and the position
    assert machine.applied == AppliedPosition(3, 1, ConfState())


def test_the_error_for_a_rejected_request_does_not_keep_the_request_in_memory(machine: StateMachine) -> None:
    told: list[object] = []
    proposal = Proposal(1, (RaftRequest(put(b"a", bytes(1_000_000), lease=7)),))
    machine.apply([Committed(1, 1, proposal)], on_results=lambda _, results: told.extend(results))
    [refusal] = told
    assert refusal == of(ErrorKind.LEASE_NOT_FOUND)
    assert isinstance(refusal, ApiError)
    assert refusal.__traceback__ is None, (
        "the error must have no traceback, whose frames would keep the request in memory"
    )


def test_an_unexpected_exception_during_apply_writes_no_partial_state(
    machine: StateMachine, engine: CountingEngine
) -> None:
    requests = (RaftRequest(put(b"a", b"new")), RaftRequest(object()))
    with pytest.raises(KeyError):
        machine.apply([Committed(1, 1, Proposal(1, requests))])
    assert engine.writes == []


def test_the_legacy_applied_index_key_is_migrated_by_the_next_write(engine: CountingEngine) -> None:
    machine = StateMachine.open(engine=engine)
    do(machine, put(b"a"))
    position = engine.get(POSITION)
    assert position is not None
    engine.write([(POSITION, None), (FORMER_POSITION, position)])
    machine = StateMachine.open(engine=engine)
    assert machine.applied == AppliedPosition(1, 1, ConfState())
    assert engine.get(POSITION) is None, "startup must not write to the engine"
    do(machine, put(b"b"))
    assert engine.get(FORMER_POSITION) is None
    assert StateMachine.open(engine=engine).applied == AppliedPosition(2, 1, ConfState())


def test_requests_see_earlier_writes_in_their_batch(machine: StateMachine) -> None:
    get = m.TxnRequest(success=[m.RequestOp(request_range=m.RangeRequest(key=b"a"))])
    results = do(machine, put(b"a", b"1"), m.PutRequest(key=b"a", ignore_value=True), m.DeleteRangeRequest(b"a"), get)
    assert revisions(results) == [2, 3, 4, 4]
    assert machine.store.range(m.RangeRequest(key=b"a", revision=3)).kvs == [m.KeyValue(b"a", 2, 3, 2, b"1", 0)]


def test_applying_an_entry_after_an_index_gap_raises(machine: StateMachine) -> None:
    with pytest.raises(AssertionError, match="entry 2 of term 1 cannot be applied after entry 0"):
        machine.apply([Committed(2, 1, None)])


def test_a_refused_transaction_changes_nothing(machine: StateMachine) -> None:
    digest = machine.digest()
    good = m.RequestOp(request_put=put(b"good"))
    for bad, kind in (
        (m.RequestOp(request_put=put(b"x", lease=77)), ErrorKind.LEASE_NOT_FOUND),
        (m.RequestOp(request_put=m.PutRequest(key=b"x", ignore_value=True)), ErrorKind.KEY_NOT_FOUND),
        (m.RequestOp(request_range=m.RangeRequest(key=b"x", revision=2)), ErrorKind.FUTURE_REV),
        (m.RequestOp(request_txn=m.TxnRequest(success=[m.RequestOp(request_put=put(b"x", lease=7))])),
         ErrorKind.LEASE_NOT_FOUND),
    ):  # fmt: skip
        assert do(machine, m.TxnRequest(success=[good, bad])) == [of(kind)]
    assert machine.digest() == digest
    assert machine.store.revision == 1


def test_ignore_value_fails_for_a_key_deleted_in_the_same_txn(machine: StateMachine) -> None:
    do(machine, put(b"k"))
    ops = [
        m.RequestOp(request_delete_range=m.DeleteRangeRequest(key=b"a", range_end=b"\0")),
        m.RequestOp(request_put=m.PutRequest(key=b"k", ignore_value=True)),
    ]
    assert do(machine, m.TxnRequest(success=ops)) == [of(ErrorKind.KEY_NOT_FOUND)]
    assert revisions(do(machine, m.TxnRequest(success=ops[::-1]))) == [3]


def test_compares_in_a_nested_transaction_do_not_see_writes_of_the_outer_transaction(machine: StateMachine) -> None:
    inner = m.TxnRequest(
        compare=[m.Compare(key=b"k", target=m.CompareTarget.VERSION, version=0)],
        success=[m.RequestOp(request_range=m.RangeRequest(key=b"k"))],
    )
    [response] = do(machine, m.TxnRequest(success=[m.RequestOp(request_put=put(b"k")), m.RequestOp(request_txn=inner)]))
    assert isinstance(response, m.TxnResponse)
    nested = response.responses[1].response_txn
    assert nested is not None
    assert nested.header == m.ResponseHeader()
    assert nested.succeeded
    assert nested.responses[0].response_range == m.RangeResponse(
        m.ResponseHeader(revision=2), [m.KeyValue(b"k", 2, 2, 1, b"v", 0)], False, 1
    )


def test_revoking_a_lease_deletes_its_keys_in_one_revision(machine: StateMachine, engine: CountingEngine) -> None:
    assert do(machine, put(b"a", lease=5)) == [of(ErrorKind.LEASE_NOT_FOUND)]
    granted, *_ = do(machine, m.LeaseGrantRequest(ID=5, TTL=10), put(b"b", lease=5), put(b"a", lease=5))
    assert granted == m.LeaseGrantResponse(header=m.ResponseHeader(revision=1), ID=5, TTL=10)
    do(machine, put(b"c", lease=5), put(b"c"))  # attached, and detached by the next put
    do(machine, put(b"d", lease=5), m.DeleteRangeRequest(key=b"d"), put(b"d"))
    do(machine, m.PutRequest(key=b"a", value=b"2", ignore_lease=True))
    machine = StateMachine.open(engine=engine)
    lease = machine.leases.find(5)
    assert lease is not None
    assert lease.keys == [b"a", b"b"]
    before = machine.store.revision
    assert revisions(do(machine, m.LeaseRevokeRequest(ID=5))) == [before + 1]
    told = machine.store.records(before + 1, before + 1)
    assert [raw[36:] for _, raw in told] == [b"a", b"b"]
    assert machine.store.range(m.RangeRequest(key=b"\0", range_end=b"\0", keys_only=True)).count == 2
    assert do(machine, m.LeaseRevokeRequest(ID=5)) == [of(ErrorKind.LEASE_NOT_FOUND)]


def test_invalid_lease_grants_are_rejected(machine: StateMachine) -> None:
    do(machine, m.LeaseGrantRequest(ID=-5, TTL=10))
    assert do(
        machine,
        m.LeaseGrantRequest(ID=-5, TTL=10),
        m.LeaseGrantRequest(ID=0, TTL=10),
        m.LeaseGrantRequest(ID=6, TTL=9_000_000_001),
    ) == [of(ErrorKind.LEASE_EXIST), of(ErrorKind.LEASE_NOT_FOUND), of(ErrorKind.LEASE_TTL_TOO_LARGE)]


def test_leases_with_negative_or_extreme_ids_survive_a_restart(machine: StateMachine, engine: CountingEngine) -> None:
    ids = (-5, 1, 2**63 - 1, -(2**63))
    do(machine, *(m.LeaseGrantRequest(ID=one, TTL=60) for one in ids))
    checkpoints = [m.LeaseCheckpoint(ID=1, remaining_TTL=30), m.LeaseCheckpoint(ID=99, remaining_TTL=1)]
    do(machine, LeasesRemaining(term=machine.applied.term, checkpoints=checkpoints))
    again = StateMachine.open(engine=engine)
    assert set(again.leases.all) == set(ids)
    assert again.leases.all[1].remaining_ttl_seconds == 30
    assert again.digest() == machine.digest()


def test_lease_grants_and_revocations_notify_the_listener(machine: StateMachine) -> None:
    machine.leases.set_listener(listener := Mock())
    do(machine, m.LeaseGrantRequest(ID=5, TTL=10), m.LeaseRevokeRequest(ID=5))
    assert [(name, lease.id) for name, (lease,), _ in listener.mock_calls] == [("note_granted", 5), ("note_revoked", 5)]


def test_lease_expiry_and_checkpoints_apply_only_in_the_term_that_proposed_them(machine: StateMachine) -> None:
    do(machine, m.LeaseGrantRequest(ID=5, TTL=100), put(b"a", lease=5))
    before = machine.digest()
    half = [m.LeaseCheckpoint(ID=5, remaining_TTL=50)]
    for term in (0, 2):
        ops = (LeaseExpired(term=term, lease_id=5), LeasesRemaining(term=term, checkpoints=half))
        assert do(machine, *ops) == [of(ErrorKind.NOT_LEADER)] * 2
    assert machine.digest() == before
    do(machine, LeasesRemaining(term=1, checkpoints=half))
    assert machine.leases.all[5].remaining_ttl_seconds == 50
    assert revisions(do(machine, LeaseExpired(term=1, lease_id=5))) == [3]
    assert 5 not in machine.leases


def alarm(action: m.AlarmAction, kind: m.AlarmType, member_id: int = 0) -> m.AlarmRequest:
    return m.AlarmRequest(action=action, alarm=kind, memberID=member_id)


GET, ACTIVATE, DEACTIVATE = m.AlarmAction
NONE, NOSPACE, CORRUPT = m.AlarmType


def raised(result: object) -> list[tuple[int, int]]:
    assert isinstance(result, m.AlarmResponse)
    return [(one.memberID, one.alarm) for one in result.alarms]


def test_alarms_can_be_activated_listed_and_deactivated(machine: StateMachine, engine: CountingEngine) -> None:
    steps = [
        (alarm(ACTIVATE, NOSPACE), [(0, NOSPACE)]),
        (alarm(ACTIVATE, CORRUPT, 77), [(77, CORRUPT)]),
        (alarm(ACTIVATE, NONE), []),
        (alarm(GET, NONE), [(0, NOSPACE), (77, CORRUPT)]),
        (alarm(GET, CORRUPT), [(77, CORRUPT)]),
        (alarm(DEACTIVATE, CORRUPT), []),
        (alarm(DEACTIVATE, CORRUPT, 77), [(77, CORRUPT)]),
        (alarm(DEACTIVATE, CORRUPT, 77), []),
    ]
    for request, expected in steps:
        [result] = do(machine, request)
        assert raised(result) == expected
    again = StateMachine.open(engine=engine)
    assert again.alarms.no_space
    assert not again.alarms.corrupt


def test_a_nospace_alarm_rejects_puts_and_lease_grants_but_allows_deletes(machine: StateMachine) -> None:
    do(machine, put(b"k"), m.LeaseGrantRequest(ID=1, TTL=9), alarm(ACTIVATE, NOSPACE))
    puts = [m.RequestOp(request_put=put(b"x"))]
    refused = [
        put(b"x"),
        m.LeaseGrantRequest(ID=2, TTL=9),
        m.TxnRequest(success=puts),
        m.TxnRequest(failure=puts),  # regardless of the branch
    ]
    assert do(machine, *refused) == [of(ErrorKind.NO_SPACE)] * len(refused)
    delete = m.DeleteRangeRequest(key=b"k")
    served = [delete, m.TxnRequest(success=[m.RequestOp(request_delete_range=delete)]), m.LeaseRevokeRequest(ID=1)]
    assert revisions(do(machine, *served, m.CompactionRequest(revision=3))) == [3, 3, 3, 3]


def test_a_nospace_alarm_allows_a_nested_put_as_in_etcd(machine: StateMachine) -> None:
    do(machine, alarm(ACTIVATE, NOSPACE))
    inner = m.TxnRequest(success=[m.RequestOp(request_put=put(b"x"))])
    [response] = do(machine, m.TxnRequest(success=[m.RequestOp(request_txn=inner)]))
    assert revisions([response]) == [2]


def test_a_corrupt_alarm_rejects_writes(machine: StateMachine) -> None:
    do(machine, put(b"k"), alarm(ACTIVATE, CORRUPT))
    refused = [
        put(b"x"),
        m.DeleteRangeRequest(key=b"k"),
        m.TxnRequest(),
        m.CompactionRequest(revision=1),
        m.LeaseGrantRequest(ID=2, TTL=9),
        m.LeaseRevokeRequest(ID=2),
    ]
    assert do(machine, *refused) == [of(ErrorKind.CORRUPT)] * len(refused)
    assert machine.store.range(m.RangeRequest(key=b"k")).count == 1


def test_member_attributes_and_cluster_version_requests_are_applied(machine: StateMachine) -> None:
    assert do(machine, MemberAttributes(member_id=1, name="n"), ClusterVersionSet(version="3.5.0")) == [None, None]
    assert machine.members.cluster_version == "3.5.0"


def test_the_durability_barrier_writes_to_the_storage_engine_with_fsync(
    machine: StateMachine, engine: CountingEngine
) -> None:
    do(machine, put(b"k"))
    machine.durable_barrier()
    assert engine.writes[-1] == (1, True)


def test_a_snapshot_view_holds_the_state_at_its_applied_index(machine: StateMachine) -> None:
    do(machine, put(b"k"))
    position, view = machine.view()
    do(machine, put(b"k", b"later"))
    with view:
        copy = MemoryEngine()
        copy.write(list(view.range(b"", None)))
    assert position.index == 1
    other = StateMachine.open(engine=copy)
    assert other.applied == position
    assert other.store.range(m.RangeRequest(key=b"k")).kvs[0].value == b"v"


def test_the_state_machine_resumes_at_the_applied_index_of_an_installed_snapshot(machine: StateMachine) -> None:
    ahead = StateMachine.open(engine=MemoryEngine())
    do(ahead, put(b"a"), put(b"b"))
    do(ahead, put(b"c"))
    machine.reload(ahead._engine)  # as when a snapshot is installed
    assert machine.applied == ahead.applied
    assert machine.digest() == ahead.digest()
    assert revisions(do(machine, put(b"d"))) == [5]


def test_lease_listeners_stay_registered_after_a_snapshot_is_installed(machine: StateMachine) -> None:
    machine.leases.set_listener(listener := Mock())
    machine.reload(MemoryEngine())
    do(machine, m.LeaseGrantRequest(ID=5, TTL=10))
    listener.note_granted.assert_called_once_with(machine.leases.all[5])


def test_a_key_with_a_long_history_is_compacted_in_batches(machine: StateMachine, engine: CountingEngine) -> None:
    do(machine, *[put(b"k")] * 100)
    do(machine, m.CompactionRequest(revision=101))
    engine.writes.clear()
    dropped = []
    while machine.store.compaction.run_slice(30):
        dropped.append(machine.counts.compacted_keys)
    assert dropped == [30, 60, 90]
    while machine.store.compaction.delete_obsolete(101, 30):
        pass
    assert [count for count, _ in engine.writes] == [1, 30, 30, 30, 9]  # the marker, and 99 revisions
    assert len(list(machine.store.records(0, 101))) == 1


def test_an_interrupted_compaction_resumes_after_a_restart(machine: StateMachine, engine: CountingEngine) -> None:
    for key in (b"a", b"b", b"c"):
        do(machine, put(key), put(key))
    do(machine, m.DeleteRangeRequest(key=b"a", range_end=b"\0"))
    do(machine, m.CompactionRequest(revision=8))
    assert machine.store.compaction.run_slice(2)
    hash_before = machine.store.hash_kv()
    again = StateMachine.open(engine=engine)
    assert again.store.compaction.is_pending
    assert again.store.hash_kv() == hash_before
    while again.store.compaction.run_slice(1):
        pass
    assert again.store.hash_kv() == hash_before
    again.store.compaction.finish()
    assert again.store.revision == 8  # the tombstones at the compact revision are there; the rest is gone
    assert len(list(again.store.records(0, 8))) == 3
    assert StateMachine.open(engine=engine).store.revision == 8


def keys_and_values(machine: StateMachine, revision: int = 0) -> list[tuple[bytes, bytes]]:
    answer = machine.store.range(m.RangeRequest(key=b"a", range_end=b"z", revision=revision))
    return [(kv.key, kv.value) for kv in answer.kvs]


def test_cached_reads_are_never_stale(machine: StateMachine, engine: CountingEngine) -> None:
    do(machine, put(b"a", b"1"), put(b"b", b"1"))  # revisions 2 and 3
    assert keys_and_values(machine) == keys_and_values(machine) == [(b"a", b"1"), (b"b", b"1")]
    do(machine, put(b"a", b"2"))
    assert keys_and_values(machine) == [(b"a", b"2"), (b"b", b"1")]
    assert keys_and_values(machine, revision=3) == [(b"a", b"1"), (b"b", b"1")]
    everything = m.RangeRequest(key=b"a", range_end=b"z")
    changed = [m.RequestOp(request_put=put(b"b", b"3")), m.RequestOp(request_range=everything)]
    (answer,) = do(machine, m.TxnRequest(success=changed))
    seen = answer.responses[1].response_range.kvs  # type: ignore[attr-defined] # of a transaction
    assert [(kv.key, kv.value) for kv in seen] == [(b"a", b"2"), (b"b", b"3")]
    do(machine, m.DeleteRangeRequest(key=b"a"), m.CompactionRequest(revision=5))
    assert keys_and_values(machine) == [(b"b", b"3")]
    with pytest.raises(ApiError, match="compacted"):
        keys_and_values(machine, revision=3)
    machine.reload(engine)
    assert keys_and_values(machine) == [(b"b", b"3")]


def test_repeated_range_reads_are_served_from_the_cache(machine: StateMachine, engine: CountingEngine) -> None:
    do(machine, put(b"a"), put(b"b"))
    keys_and_values(machine)
    asked = engine.gets
    keys_and_values(machine)
    assert engine.gets == asked
    do(machine, put(b"b", b"new"))
    keys_and_values(machine)
    assert engine.gets == asked, (
        "a range request after a put read from the storage engine; the put must update the cache"
    )


def test_the_state_that_a_snapshot_replaces_is_freed_without_the_garbage_collector() -> None:
    """A member freezes the objects of its startup, so the collector would never visit this state."""
    machine = StateMachine.open(engine=MemoryEngine())
    do(machine, m.LeaseGrantRequest(ID=1, TTL=5), m.PutRequest(key=b"k", lease=1), m.PutRequest(key=b"k", lease=1))
    do(machine, m.CompactionRequest(revision=3))
    parts = (machine.store, machine.store.index, machine.store.compaction, machine.leases, machine.v2, machine.auth)
    references = [*map(weakref.ref, (*parts, machine.engine))]
    del parts
    with garbage.paused():
        machine.reload(MemoryEngine())
        assert [one() for one in references if one() is not None] == []
