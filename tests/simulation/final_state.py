"""Checks of a cluster without faults or traffic: nothing leaked, and memory and disk both match the model."""

from __future__ import annotations

from collections.abc import Iterator

import trio

from tests.simulation.model import Model
from trioetcd.api import messages as m
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.records import decode_record
from trioetcd.storage.schema import REVISION_PREFIX, prefix_end
from trioetcd.storage.slices import UNLIMITED, complete
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember


async def check_at_rest(cluster: MemoryCluster, model: Model, learner_ids: set[int]) -> None:
    await cluster.wait_converged(timeout_seconds=15)
    with trio.move_on_after(10):
        while any(_leftovers(cluster, model)):  # noqa: ASYNC110 # no event covers all of them
            await trio.sleep(0.1)
    assert not any(_leftovers(cluster, model)), f"resources leaked: {list(_leftovers(cluster, model))}"
    ids = {member.id for member in cluster.members}
    expected = _expected_state(model) | {
        "configuration": (ids - learner_ids, learner_ids),
        "members": {one: one in learner_ids for one in ids},
    }
    for member in cluster.members:
        machine = member.parts.machine
        restarted = _reopen(machine)
        for place, one in (("memory", machine), ("a restart", restarted)):
            for name, actual in _state(one).items():
                assert actual == expected[name], (
                    f"wrong final state: {name} of {member.name} in {place}: expected {expected[name]}, got {actual}"
                )
        check_restart(member)


def check_restart(member: MemoryMember) -> None:
    """Check that users, roles, leases, members and alarms are stored. A later write could hide that they were not."""
    machine = member.parts.machine
    assert _reopen(machine).pack_without_keys() == machine.pack_without_keys(), (
        f"the state reloaded from storage differs from memory: {member.name}"
    )


def _reopen(machine: StateMachine) -> StateMachine:
    """Return the state that a member would load from its engine."""
    engine = MemoryEngine()
    engine.write(list(machine.engine.range(b"", None)))
    restarted = StateMachine.open(engine=engine, slice_size=UNLIMITED)
    restarted.store.compaction.finish()
    return restarted


def _expected_state(model: Model) -> dict[str, object]:
    return {
        "revisions": (model.revision, model.compacted),
        "keys": model.states[-1],
        "history": model.retained_history(),
        "uncharged bytes": 0,
        "leases": {lease: (ttl, model.keys_of(lease)) for lease, ttl in model.leases.items()},
        "alarms": model.alarms,
    }


def _state(machine: StateMachine) -> dict[str, object]:
    store, conf_state, alarms = machine.store, machine.applied.conf_state, machine.alarms
    with machine.view()[1] as view:
        records = [record for _, record in view.range(REVISION_PREFIX, prefix_end(REVISION_PREFIX))]
    return {
        "revisions": (store.revision, max(store.compact_revision, 0)),
        "keys": {kv.key: kv for kv in complete(store.range(m.RangeRequest(key=b"\0", range_end=b"\0"))).kvs},
        "history": [*map(decode_record, records)],
        "uncharged bytes": sum(map(len, records)) - (store.record_bytes - store.compaction.dropped_bytes),
        "leases": {one.id: (one.ttl_seconds, sorted(one.keys)) for one in machine.leases.all.values()},
        "alarms": {(a.alarm, a.memberID): a.memberID not in alarms.raised_by_members(a.alarm) for a in alarms.get()},
        "configuration": (set(conf_state.voters), set(conf_state.learners)),
        "members": {one.id: one.is_learner for one in machine.members.members()},
    }


def _leftovers(cluster: MemoryCluster, model: Model) -> Iterator[str]:
    for member in cluster.members:
        parts, store = member.parts, member.parts.machine.store
        proposals, applier, log = parts.proposals.status(), parts.applier.status(), parts.driver.status()
        amounts = {
            "proposals": proposals.waiting + proposals.in_flight,
            "apply queue": applier.queued + applier.waiting,
            "watch streams": parts.machine.watch_hub.status().streams,
            "lagging watchers": parts.machine.watch_hub.has_unsynced,
            "write buffer": parts.machine.engine.weight,
            "compaction": store.compaction.is_pending or store.compact_revision < model.compacted > 0,
            "Raft log": log.last_index - log.snapshot_index > member.config.snapshot_count,
        }
        yield from (f"{name} of {member.name}" for name, amount in amounts.items() if amount)
    yield from (name for name in _task_names(trio.lowlevel.current_root_task()) if "ClientListener._serve" in name)


def _task_names(task: trio.lowlevel.Task) -> Iterator[str]:
    yield task.name
    for nursery in task.child_nurseries:
        for child in nursery.child_tasks:
            yield from _task_names(child)
