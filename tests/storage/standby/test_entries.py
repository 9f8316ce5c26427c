"""No Standby request, however wrong, raises while it is applied or leaves a state that cannot be loaded."""

from random import Random

import msgspec
import pytest

from trioetcd.api.proto_codec import encode
from trioetcd.api.schema import fields_of
from trioetcd.api.standby import Action, StandbyRequest, StandbyResponse, StandbyState
from trioetcd.storage.auth.records import Grant, Role, User
from trioetcd.storage.changes import Auth, Changes, Delete, Put, Revision
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.identity.history import NO_HISTORY, Branch, Cause, History, encode_history
from trioetcd.storage.internal_ops import StandbyReset, StandbyUpdated
from trioetcd.storage.machine import Committed, StateMachine
from trioetcd.storage.requests import Proposal, RaftRequest
from trioetcd.storage.standby.states import Event

EXTREMES = (0, 1, 2, -1, 2**31, 2**63 - 1, -(2**63), 2**64 - 1)
KEYS = (b"a", b"b", b"\0", b"\xff")


def random_changes(random: Random, machine: StateMachine) -> bytes:
    def number(usual: int) -> int:
        return usual if random.random() < 0.9 else random.choice(EXTREMES)

    def op(revision: int) -> Put | Delete:
        key = random.choice(KEYS)
        if random.random() < 0.4:
            return Delete([key] * random.choice([1, 1, 2, 300]))
        old = machine.store.get(key)
        create, version = (old.create_revision, old.version + 1) if old else (revision, 1)
        return Put(key, b"v", number(random.randrange(3)), number(create), number(version))

    revision = machine.store.revision + 1
    role = Role("r", (Grant(number(0), random.choice(KEYS), random.choice((b"", *KEYS))),))
    changes = Changes(
        source_id=number(1),
        source_revision=number(revision),
        synced_ms=number(1),
        leases={number(random.randrange(3)): number(5)} if random.random() < 0.3 else {},
        revisions=[Revision(number(revision), [op(revision) for _ in range(random.randrange(1, 4))])],
        ended_leases=[number(1)],
        has_all_leases=random.random() < 0.1,
        compact_revision=number(random.randrange(revision + 1)),
        auth=Auth(number(revision), False, [User("u", roles=("r", "gone"))] * 2, [role])
        if random.random() < 0.2
        else None,
    )
    return msgspec.msgpack.encode(changes)


def random_request(random: Random, machine: StateMachine) -> StandbyRequest:
    status = machine.standby.status
    action = random.choice([*Action, *[Action.APPLY] * 12]) if status.active else Action.DEMOTE
    branch = Branch(random.choice(EXTREMES), Cause.ELECTION, random.choice(EXTREMES), random.choice((None, *EXTREMES)))
    history = random.choice([b"", b"\xc1", b"\x93\x01\x01\x91\x01", encode_history(History(1, 1, (branch,)))])
    state = random.choice([None, StandbyState(random.randrange(-1, 12), "detail", random.random() < 0.5)])
    given = encode(StandbyResponse(source_history=history, state=state))
    data = {Action.APPLY: random_changes(random, machine), Action.DEMOTE: given, Action.INSTALL: given}.get(
        action, history
    )
    if action == Action.REPORT and random.random() < 0.7:
        data = (b"\xc1" + given)[: random.choice([None, None, 5])]
    revision = machine.store.revision if random.random() < 0.8 else random.choice(EXTREMES[:-1])
    return StandbyRequest(
        action, status.session, status.sequence + 1, data, revision=revision, bump=random.randrange(2)
    )


@pytest.mark.parametrize("seed", range(4))
def test_random_requests_never_stop_a_member(seed: int) -> None:
    random, engine = Random(seed), MemoryEngine()
    machine = StateMachine.open(engine=engine)
    machine.standby.activate(machine, NO_HISTORY)
    for index in range(1, 1000):
        request = random_request(random, machine)
        kind = StandbyReset if request.action in (Action.DEMOTE, Action.LOAD, Action.INSTALL) else StandbyUpdated
        machine.apply([Committed(index, 1, Proposal(0, (RaftRequest(kind(request=request)),)))])
        if machine.standby.status.is_installing:
            machine.standby.abandon_snapshot(Event.ABANDON, "")
        elif index % 50 == 0:
            machine = StateMachine.open(engine=engine)
    assert machine.store.revision > 50


def test_a_request_has_the_fields_that_earlier_releases_read_from_the_log() -> None:
    assert len(fields_of(StandbyRequest)) == 8
