"""Compares a state machine with the model at the same log entry."""

from tests.simulation.model import Checkpoint, Model
from trioetcd.api import messages as m
from trioetcd.scheduling.slicing import UNLIMITED
from trioetcd.storage.engine import Reader
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.records import decode_record
from trioetcd.storage.schema import REVISION_PREFIX, prefix_end


def copy_of(source: Reader) -> MemoryEngine:
    engine = MemoryEngine()
    engine.write(list(source.range(b"", None)))
    return engine


def reopen(source: Reader) -> StateMachine:
    """Return the state that a member would load from an engine, with its compaction finished."""
    restarted = StateMachine.open(engine=copy_of(source), slice_size=UNLIMITED)
    restarted.store.compaction.finish()
    return restarted


def check_summary(machine: StateMachine, expected: Checkpoint, where: str) -> None:
    """Compare all but the keys. This is cheap enough to run after every entry."""
    store, alarms = machine.store, machine.alarms
    actual = Checkpoint(
        store.revision,
        max(store.compact_revision, 0),
        {one.id: (one.ttl_seconds, one.remaining_ttl_seconds) for one in machine.leases.all.values()},
        {(one.alarm, one.memberID): one.memberID not in alarms.raised_by_members(one.alarm) for one in alarms.get()},
    )
    assert actual == expected, f"wrong state: {where} at {machine.applied.index}: expected {expected}, got {actual}"


def check_state(machine: StateMachine, model: Model, at: Checkpoint, where: str) -> None:
    """Compare everything. Compactions and large deletions must have finished."""
    check_summary(machine, at, where)
    store = machine.store
    with machine.view()[1] as view:
        records = [record for _, record in view.range(REVISION_PREFIX, prefix_end(REVISION_PREFIX))]
    keys = {kv.key: kv for kv in store.range(m.RangeRequest(key=b"\0", range_end=b"\0")).kvs}
    attached = {one.id: list(one.keys) for one in machine.leases.all.values()}
    for name, actual, expected in (
        ("keys", keys, model.states[at.revision]),
        ("history", [*map(decode_record, records)], model.retained_history(at.revision, at.compacted)),
        ("charged bytes", store.record_bytes - store.compaction.dropped_bytes, sum(map(len, records))),
        ("leased keys", attached, {lease: model.keys_of(lease, at.revision) for lease in at.leases}),
    ):
        assert actual == expected, f"wrong {name}: {where}: expected {expected}, got {actual}"
