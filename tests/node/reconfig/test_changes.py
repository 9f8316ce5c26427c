"""Membership changes are proposed one at a time, retried until they have an outcome, and revalidated."""

import gc
from collections.abc import Callable
from types import SimpleNamespace
from weakref import ref

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.node.reconfig.changes import Reconfiguration
from trioetcd.raft.types import ConfChange, ConfChangeType
from trioetcd.scheduling.waiters import Signal
from trioetcd.storage.machine import Outcome
from trioetcd.storage.members import SUPERSEDED, Member, decode_member_context

REPEAT_TICKS = 3
A, B = Member(1, peer_urls=("http://a:1",)), Member(2, peer_urls=("http://b:1",))


class World:
    """The change queue, a fake state machine whose membership is a version number, and the callers' results."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.members = SimpleNamespace(changed_at=5)
        standby = SimpleNamespace(status=SimpleNamespace(is_installing=False))
        self.told: list[object] = []
        numbers = iter(range(100, 200))
        self.queue = Reconfiguration(
            machine=SimpleNamespace(members=self.members, standby=standby),  # type: ignore[arg-type] # what the queue asks of it
            next_id=lambda: next(numbers),
            work=Signal(),
            repeat_ticks=REPEAT_TICKS,
        )
        self._nursery = nursery

    async def ask(self, member: Member, admit: Callable[[], None] = lambda: None) -> trio.CancelScope:
        scope = trio.CancelScope()
        self._nursery.start_soon(self._ask, member, admit, scope)
        await wait_all_tasks_blocked()
        return scope

    async def _ask(self, member: Member, admit: Callable[[], None], scope: trio.CancelScope) -> None:
        with scope:
            try:
                self.told.append(await self.queue.change(ConfChangeType.ADD_NODE, member, admit=admit))
            except ApiError as refusal:
                self.told.append(refusal)

    def take(self) -> tuple[int, int | None] | None:
        """Return the member affected by the next change to propose, and the version that the change is based on."""
        assert self.queue.is_due
        change = self.queue.take()
        assert not self.queue.is_due
        return None if change is None else (change.node_id, based_on(change))

    async def apply(self, number: int, result: object, *, changed: bool = True) -> None:
        self.members.changed_at += changed
        self.queue.applied(Outcome(number, (result,)))
        await wait_all_tasks_blocked()


def based_on(change: ConfChange) -> int | None:
    return decode_member_context(change.context).based_on


async def test_membership_changes_are_proposed_one_at_a_time(nursery: trio.Nursery) -> None:
    world = World(nursery)
    await world.ask(A)
    await world.ask(B)
    assert world.take() == (1, 5)
    await world.apply(100, (A,))
    assert world.told == [(A,)]
    assert world.take() == (2, 6)
    await world.apply(101, ApiError.of(ErrorKind.MEMBER_EXIST), changed=False)
    assert world.told == [(A,), ApiError.of(ErrorKind.MEMBER_EXIST)]
    assert not world.queue.is_due


async def test_a_lost_membership_change_is_reproposed_as_is(nursery: trio.Nursery) -> None:
    world = World(nursery)
    await world.ask(A)
    assert world.take() == (1, 5)
    for _ in range(REPEAT_TICKS - 1):
        world.queue.tick()
        assert world.take() is None
    world.queue.tick()
    assert world.take() == (1, 5)


async def test_a_membership_change_is_reproposed_after_a_concurrent_change_is_applied_first(
    nursery: trio.Nursery,
) -> None:
    world = World(nursery)
    await world.ask(A)
    assert world.take() == (1, 5)
    await world.apply(7, (B,))
    assert world.take() == (1, 6)
    await world.apply(100, SUPERSEDED, changed=False)  # the copy that was based on 5
    assert world.take() is None
    assert world.told == []
    await world.apply(100, (A, B))
    assert world.told == [(A, B)]


async def test_a_membership_change_is_validated_again_after_a_concurrent_change(nursery: trio.Nursery) -> None:
    world = World(nursery)
    refusals = iter([None, ErrorKind.UNHEALTHY])

    def admit() -> None:
        if (kind := next(refusals)) is not None:
            raise ApiError.of(kind)

    await world.ask(A, admit)
    await world.ask(B)
    assert world.take() == (1, 5)
    await world.apply(7, ())
    assert world.take() == (2, 6)
    await wait_all_tasks_blocked()
    assert world.told == [ApiError.of(ErrorKind.UNHEALTHY)]


async def test_a_membership_change_that_fails_validation_is_not_proposed(nursery: trio.Nursery) -> None:
    world = World(nursery)

    def admit() -> None:
        raise ApiError.of(ErrorKind.UNHEALTHY)

    await world.ask(A, admit)
    assert world.told == [ApiError.of(ErrorKind.UNHEALTHY)]
    assert not world.queue.is_due


async def test_a_cancelled_membership_change_does_not_block_the_next_change(nursery: trio.Nursery) -> None:
    world = World(nursery)
    first = await world.ask(A)
    await world.ask(B)
    assert world.take() == (1, 5)
    first.cancel()
    await wait_all_tasks_blocked()
    world.queue.tick()
    assert world.take() == (2, 5)
    await world.apply(100, (A,))  # it was applied anyway
    assert world.told == []
    assert world.take() == (2, 6)


async def test_a_cancelled_membership_change_is_garbage_collected(nursery: trio.Nursery) -> None:
    """Without a leader no change is proposed, while clients keep arriving and timing out."""
    world = World(nursery)
    await world.ask(A)

    def admit() -> None:
        pass

    kept = ref(admit)
    scope = await world.ask(B, admit)
    del admit
    scope.cancel()
    await wait_all_tasks_blocked()
    gc.collect()
    assert kept() is None


@pytest.mark.parametrize("is_proposed", [True, False])
async def test_an_in_flight_membership_change_fails_with_a_timeout_when_a_snapshot_is_installed(
    nursery: trio.Nursery, *, is_proposed: bool
) -> None:
    world = World(nursery)
    await world.ask(A)
    if is_proposed:
        world.take()
    world.members.changed_at = 50
    world.queue.installed()
    await wait_all_tasks_blocked()
    if is_proposed:
        assert world.told == [ApiError.of(ErrorKind.TIMEOUT)]
    else:
        assert world.take() == (1, 50)
