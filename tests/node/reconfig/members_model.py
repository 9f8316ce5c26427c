"""Compare membership changes with a model, while proposals are lost, repeated and overtaken by other members'."""

from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from random import Random
from types import SimpleNamespace

import trio
from trio.testing import wait_all_tasks_blocked

from tests.simulation.state_checks import copy_of
from tests.storage.applying import do
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.node.reconfig.changes import Reconfiguration
from trioetcd.node.reconfig.check import HEALTH_SECONDS, ReconfigCheck
from trioetcd.raft import encode_conf_change
from trioetcd.raft.types import ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState
from trioetcd.scheduling.waiters import Signal
from trioetcd.startup.files.log_end import read_log_end
from trioetcd.storage.engine import MemoryEngine
from trioetcd.storage.internal_ops import LearnerLimitSet, MemberAttributes
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.members import SUPERSEDED, Member, decode_member_context, encode_member_context
from trioetcd.storage.requests import Proposal, RaftRequest, encode_proposal
from trioetcd.storage.wal import WalContents

ADD, ADD_LEARNER = ConfChangeType.ADD_NODE, ConfChangeType.ADD_LEARNER_NODE
REMOVE, UPDATE = ConfChangeType.REMOVE_NODE, ConfChangeType.UPDATE_NODE
IDS = [*range(1, 12), 2**63 - 1, 2**63, 2**64 - 1]
URLS = [f"http://peer{number}:2380" for number in range(14)]
STEPS = 150
WEIGHTS = {
    "request": 5,
    "propose": 8,
    "propose_elsewhere": 4,
    "apply": 10,
    "tick": 4,
    "cancel": 0.5,
    "publish": 4,
    "limit_learners": 0.5,
    "check_strictly": 4,
    "install": 1,
    "sync": 0.3,
    "force": 1,
    "restore": 0.5,
}


class Model:
    def __init__(self) -> None:
        self.members: dict[int, Member] = {}
        self.removed: set[int] = set()
        self.changed_at = 0
        self.learner_limit = 1

    @property
    def voters(self) -> list[Member]:
        return [one for one in self.members.values() if not one.is_learner]

    def apply(self, change: ConfChange, index: int) -> ApiError | None:
        member, is_promote, _, based_on = decode_member_context(change.context)
        if based_on not in (None, self.changed_at):
            return SUPERSEDED
        if refusal := self._refusal(change.type, member, is_promote=is_promote):
            return ApiError.of(refusal)
        self.changed_at = index
        if change.type is REMOVE:
            self.removed.add(self.members.pop(member.id).id)
        elif change.type is UPDATE:
            self.members[member.id] = self.members[member.id]._replace(peer_urls=member.peer_urls)
        else:
            self.members[member.id] = self.members[member.id]._replace(is_learner=False) if is_promote else member
        return None

    def _refusal(self, kind: ConfChangeType, member: Member, *, is_promote: bool) -> ErrorKind | None:
        known, adds = self.members.get(member.id), kind in (ADD, ADD_LEARNER) and not is_promote
        others = [one for one in self.members.values() if one.id != member.id]
        learners = len(self.members) - len(self.voters)
        rules = [
            (ErrorKind.MEMBER_NOT_FOUND, member.id in self.removed or not (adds or known)),
            (ErrorKind.MEMBER_EXIST, adds and known),
            (ErrorKind.MEMBER_NOT_LEARNER, is_promote and known in self.voters),
            (ErrorKind.MEMBER_NOT_ENOUGH_STARTED, kind is REMOVE and self.voters == [known]),
            (ErrorKind.PEER_URL_EXIST, any({*one.peer_urls} & {*member.peer_urls} for one in others)),
            (ErrorKind.TOO_MANY_LEARNERS, kind is ADD_LEARNER and learners >= self.learner_limit),
        ]
        return next((refusal for refusal, applies in rules if applies), None)

    def check(self, machine: StateMachine, where: str) -> None:
        members = machine.members
        actual = members.members(), members.removed(), members.changed_at, members.learner_limit
        expected = tuple(sorted(self.members.values())), self.removed, self.changed_at, self.learner_limit
        assert actual == expected, f"wrong membership: {where}: expected {expected}, got {actual}"


@dataclass(eq=False)
class Call:
    """A client's request to this member."""

    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    admitted_at: int | None = None  # the membership that its last successful check saw
    applied: list[tuple[Member, ...]] = field(default_factory=list)  # the membership after each time it took effect
    may_be_hidden: bool = False  # a snapshot was installed while it waited

    def check_failure(self, error: ApiError) -> None:
        assert error != SUPERSEDED, "a client saw an internal error"
        if not (self.may_be_hidden and error == ApiError.of(ErrorKind.TIMEOUT)):
            assert not self.applied, f"a change took effect, but was reported as failed: {error}"
            self.admitted_at = None  # nor may it take effect later


def run_seed(seed: int) -> Counter[str]:
    return trio.run(Scenario(Random(seed)).run)


class Scenario:
    def __init__(self, random: Random) -> None:
        self.random = random
        self.steps: Counter[str] = Counter()
        self.model = Model()
        self.machine = StateMachine.open(engine=MemoryEngine())
        self.log: list[ConfChange] = []  # proposed, and neither lost nor applied yet
        self.durable = MemoryEngine()  # the database that a power loss would leave
        self.wal: list[Entry] = []
        self.calls: dict[int, Call] = {}  # by proposal ID
        self.waiting: list[Call] = []
        self.ids = count(1)

    async def run(self) -> Counter[str]:
        random, self.work = self.random, Signal()
        self.queue = Reconfiguration(machine=self.machine, next_id=self._next_id, work=self.work, repeat_ticks=2)
        for member_id in random.sample(IDS, random.randint(1, 5)):
            member = Member(member_id, "", (URLS[IDS.index(member_id)],))
            self._apply(ConfChange(ADD, member_id, encode_member_context(member)), self.machine)
        weights = [weight * random.choice([0.3, 1, 3]) for weight in WEIGHTS.values()]
        async with trio.open_nursery() as self.nursery:
            for name in random.choices(list(WEIGHTS), weights, k=STEPS):
                self.steps[name] += 1
                getattr(self, name)()
                await wait_all_tasks_blocked()
            for _ in range(4 * len(self.waiting) + 4):
                self.queue.tick()
                self.propose(loss_share=0)
                while self.log:
                    self.apply()
                await wait_all_tasks_blocked()
            assert not self.waiting, "a membership change never got an outcome"
        return self.steps

    def _next_id(self) -> int:
        proposal_id = next(self.ids)
        self.calls[proposal_id] = self.starting
        return proposal_id

    def _random_change(self) -> tuple[ConfChangeType, Member, bool]:
        random = self.random
        kind, is_promote = random.choice(
            [(ADD, False), (ADD_LEARNER, False), (ADD, True), (REMOVE, False), (UPDATE, False)]
        )
        adds = kind in (ADD, ADD_LEARNER) and not is_promote
        member_id = random.choice(IDS if adds or random.random() < 0.2 else [*self.model.members])
        urls = tuple(random.sample(URLS, random.randint(1, 2))) if adds or kind is UPDATE else ()
        return kind, Member(member_id, peer_urls=urls, is_learner=kind is ADD_LEARNER), is_promote

    # -- this member's clients

    def request(self) -> None:
        self.nursery.start_soon(self._call, *self._random_change())

    async def _call(self, kind: ConfChangeType, member: Member, is_promote: bool) -> None:
        call = self.starting = Call()

        def admit() -> None:
            if self.random.random() < 0.1:
                raise ApiError.of(ErrorKind.UNHEALTHY)
            call.admitted_at = self.model.changed_at

        self.waiting.append(call)
        with call.scope:
            try:
                members = await self.queue.change(kind, member, admit=admit, is_promote=is_promote)
            except ApiError as error:
                call.check_failure(error)
            else:
                assert call.applied == [members], f"a response has the wrong members: {members}"
                self.steps["successful request"] += 1
        self.waiting.remove(call)

    def cancel(self) -> None:
        if self.waiting:
            self.random.choice(self.waiting).scope.cancel()

    def tick(self) -> None:
        self.random.choice([self.queue.tick, self.queue.tick, self.queue.note_leader])()

    # -- the log

    def propose(self, loss_share: float = 0.3) -> None:
        if self.queue.is_due and (change := self.queue.take()) and self.random.random() >= loss_share:
            self.log.append(change)

    def propose_elsewhere(self) -> None:
        kind, member, is_promote = self._random_change()
        based_on = self.random.choice([None, self.model.changed_at, self.model.changed_at])
        context = encode_member_context(member, is_promote=is_promote, proposal_id=next(self.ids), based_on=based_on)
        self.log.append(ConfChange(kind, member.id, context))

    def apply(self) -> None:
        if self.log:
            self.queue.applied(self._apply(self.log.pop(self.random.randrange(len(self.log))), self.machine))

    def _apply(self, change: ConfChange, machine: StateMachine) -> object:
        index, before = machine.applied.index + 1, self.model.changed_at
        refusal, expected = machine.members.check(change), self.model.apply(change, index)
        assert refusal == expected, f"wrong outcome of a change: {change}: expected {expected}, got {refusal}"
        outcome = machine.apply_conf_change(index=index, term=1, change=change, conf_state=ConfState(), refusal=refusal)
        self.wal.append(Entry(1, index, EntryType.CONF_CHANGE, encode_conf_change(change)))
        self.model.check(machine, "in memory")
        if refusal is None and (call := self.calls.get(outcome.proposal_id)):
            assert call.admitted_at == before, "a change took effect on a membership that it was not checked against"
            assert not call.applied, "a change took effect twice"
            call.applied.append(machine.members.members())
        return outcome

    def _request(self, op: object) -> None:
        do(self.machine, op)
        data = encode_proposal(Proposal(0, (RaftRequest(op),)))
        self.wal.append(Entry(1, self.machine.applied.index, EntryType.NORMAL, data))

    def publish(self) -> None:
        members, number = self.model.members, next(self.ids)
        member_id = self.random.choice(self.random.choice([IDS, [*members], [*members]]))
        self._request(MemberAttributes(member_id, f"name{number}", [f"http://client{number}"]))
        if member_id in members:
            members[member_id] = members[member_id]._replace(
                name=f"name{number}", client_urls=(f"http://client{number}",)
            )
        self.model.check(self.machine, "after a member has started")

    def limit_learners(self) -> None:
        if not self.log:  # otherwise a repeated proposal could succeed after its first copy was refused
            self.model.learner_limit = self.random.randint(1, 3)
            self._request(LearnerLimitSet(self.model.learner_limit))

    def install(self) -> None:
        """Receive a snapshot that covers some of the proposals."""
        leader = StateMachine.open(engine=copy_of(self.machine.engine))
        for _ in range(self.random.randint(0, len(self.log))):
            self._apply(self.log.pop(0), leader)
        for call in self.waiting:
            call.may_be_hidden = True
        self.machine.reload(copy_of(leader.engine))
        self.model.check(self.machine, "after a snapshot")
        self.queue.installed()

    def sync(self) -> None:
        self.durable = copy_of(self.machine.engine)

    def force(self) -> None:
        """`--force-new-cluster` finds the members from an older database and the WAL."""
        found = read_log_end(WalContents(b"", HardState(), self.wal), StateMachine.open(engine=self.durable)).members
        assert {one.id: one for one in found} == self.model.members, f"a forced start found the wrong members: {found}"

    def restore(self) -> None:
        """A restored backup keeps nothing of its former cluster, whose IDs it may use again."""
        restored, expected = StateMachine.open(engine=copy_of(self.machine.engine)), Model()
        expected.members = {one: Member(one, "new") for one in self.random.sample(IDS, 3)}
        expected.learner_limit = self.model.learner_limit
        restored.regroup([*expected.members.values()])
        for machine in (restored, StateMachine.open(engine=restored.engine.base)):
            expected.check(machine, "after a restore")
            assert machine.applied.conf_state == ConfState(tuple(sorted(expected.members))), "wrong voters"
            assert machine.applied.index >= max(self.machine.applied.index, 4), "a restore lowered the applied index"

    # -- `--strict-reconfig-check`

    def check_strictly(self) -> None:
        """A change needs a quorum of the resulting voters that has started, and one that is steadily connected."""
        random, members = self.random, self.model.members
        own, leaving = random.choice(self.model.voters).id, random.choice([*members.values()])
        ages = {one: random.choice([None, 1, *[HEALTH_SECONDS + 1] * 3]) for one in members if one != own}
        peers = [SimpleNamespace(id=one, active_since=age and 100 - age) for one, age in ages.items()]
        transport = SimpleNamespace(status=lambda: SimpleNamespace(peers=peers))
        check = ReconfigCheck(enabled=True, member_id=own, machine=self.machine, transport=transport, clock=lambda: 100)
        size, started = len(self.model.voters), sum(bool(one.name) for one in self.model.voters)
        connected = sum(one.id == own or (ages[one.id] or 0) > HEALTH_SECONDS for one in self.model.voters)
        is_down = leaving.id != own and ages[leaving.id] is None
        may_grow = size == 1 or 2 * connected > size + 1
        may_shrink = 2 * (started - bool(leaving.name)) > size - 1 and (is_down or 2 * (connected - 1) > size - 1)
        for change, expected in (
            (partial(check.may_add, is_learner=True), may_grow),
            (partial(check.may_add, is_learner=False), may_grow and (started == size == 1 or 2 * started > size + 1)),
            (partial(check.may_remove, leaving.id), leaving.is_learner or may_shrink),
            (check.may_promote, 2 * (started + 1) > size + 1),
        ):
            is_allowed = False
            with suppress(ApiError):
                change()
                is_allowed = True
            assert is_allowed == expected, f"wrong verdict: {change} on {members} at {own}, connected for {ages}"
