"""Follows every request that either cluster applies, and checks the invariants that span both clusters."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch
from weakref import WeakKeyDictionary

import trio

from tests.simulation.model import WRITES, Keys, Model
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError
from trioetcd.api.standby import Action, StandbyRequest
from trioetcd.storage.internal_ops import LeaseExpired, StandbyReset, StandbyUpdated
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.requests import RaftRequest
from trioetcd.testing.member import START_OF_TIME


def keys_of(machine: StateMachine) -> Keys:
    return {kv.key: kv for kv in machine.store.range(m.RangeRequest(key=b"\0", range_end=b"\0")).kvs}


class Cluster:
    """A cluster's state as of the newest request that any of its members has applied."""

    def __init__(self) -> None:
        self.model = Model()  # of its own writes, and of those that it had copied when it was promoted
        self.position = (0, 0)
        self.is_writable = False
        self.is_written_off = False  # the operator has declared it lost, so its later writes may be discarded
        self.fences: set[int] = set()
        self.is_standby = self.has_synced = False
        self.promoted_revision = 0
        self.was_forced = False
        self.opened = trio.lowlevel.ParkingLot()


class History:
    """`clusters` has the first source and then the first standby."""

    def __init__(self) -> None:
        self.clusters = Cluster(), Cluster()
        self.reached: Counter[str] = Counter()
        self.reported_lifted: set[int] = set()
        self._first_members: set[int] = set()
        self._positions: WeakKeyDictionary[StateMachine, tuple[int, int]] = WeakKeyDictionary()
        self._violations: list[AssertionError] = []

    @contextmanager
    def attached(self) -> Iterator[None]:
        run = StateMachine._run

        def observed(machine: StateMachine, request: RaftRequest) -> object:
            result = run(machine, request)
            try:
                self._observe(machine, request, result)
            except AssertionError as violation:
                self._violations.append(violation)
                raise
            return result

        with patch.object(StateMachine, "_run", observed):
            try:
                yield
            finally:
                if self._violations:  # a cancellation can replace the error while it unwinds the member
                    raise self._violations[0]

    def _observe(self, machine: StateMachine, request: RaftRequest, result: object) -> None:
        members = {one.id for one in machine.members.members()}
        self._first_members = self._first_members or members
        own, other = self.clusters if members == self._first_members else self.clusters[::-1]
        index, count = self._positions.get(machine, (0, 0))
        position = machine.applied.index, count + 1 if index == machine.applied.index else 0
        self._positions[machine] = position
        if position <= own.position or isinstance(result, ApiError):
            return
        own.position, op = position, request.op
        own.is_writable = not (machine.standby.active or machine.alarms.corrupt)
        own.is_standby = machine.standby.active
        own.has_synced = own.is_standby and bool(machine.standby.status.synced_ms)
        own.fences = {alarm.memberID for alarm in machine.alarms.get(m.AlarmType.CORRUPT)}
        if isinstance(op, (*WRITES, m.LeaseGrantRequest, LeaseExpired)):
            own.model.apply(RaftRequest(op), machine.applied.term)
            assert machine.store.revision == own.model.revision, (
                f"the store's revision differs from the reference model's after {op}"
            )
        elif isinstance(op, StandbyUpdated | StandbyReset):
            self.reached[Action(op.request.action).name] += 1
            if op.request.action == Action.OPEN:
                self._on_open(machine, own, other, op.request)
            elif op.request.action == Action.APPLY:
                self._check_copy(machine, other.model)
        self.check_fences()
        assert sum(one.is_writable and not one.is_written_off for one in self.clusters) <= 1, (
            "the source and the standby must never be writable at the same time"
        )

    def check_fences(self) -> None:
        for cluster in self.clusters:
            assert not cluster.fences & self.reported_lifted, (
                "a cluster was still fenced after its fence was reported as lifted"
            )

    def _check_copy(self, machine: StateMachine, model: Model) -> None:
        status, revision = machine.standby.status, machine.store.revision
        if status.synced_ms and revision < model.revision:
            committed_ms = 1000 * (START_OF_TIME + model.committed_at[revision + 1])
            assert status.synced_ms <= committed_ms + 1, (
                f"the standby reported being in sync with the source, but lacked revision {revision + 1}"
            )
        if status.synced_ms and self.reached["APPLY"] % 8 == 0:
            assert keys_of(machine) == model.states[revision], (
                f"the standby's keys differ from the reference model at revision {revision}"
            )

    def _on_open(self, machine: StateMachine, own: Cluster, other: Cluster, request: StandbyRequest) -> None:
        revision, bump, source = request.revision, request.bump, other.model
        if not bump:
            other.is_written_off = False
            assert revision == source.revision, (
                f"expected the promoted standby to be at the fenced source's revision {source.revision}, got {revision}"
            )
            assert set(machine.leases.all) == set(source.leases), (
                "the promoted standby's leases differ from those of the fenced source"
            )
        assert keys_of(machine) == source.states[revision], (
            f"the standby's keys differ from the reference model at revision {revision}"
        )
        own.model, own.is_written_off = Model(), False
        own.promoted_revision, own.was_forced = revision, bool(bump)
        own.model.states = source.states[: revision + 1] + bump * [source.states[revision]]
        own.model.committed_at = source.committed_at[: revision + 1] + bump * [source.committed_at[-1]]
        own.model.leases = {lease.id: lease.ttl_seconds for lease in machine.leases.all.values()}
        own.opened.unpark_all()
        self.reached["forced promotion" if bump else "fenced promotion"] += 1
