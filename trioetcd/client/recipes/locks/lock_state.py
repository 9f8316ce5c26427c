"""The life of a lock object, which the Trio, asyncio and blocking clients share.

    state       acquire, or enter a block           release             lost    key, revision, guard, lease
    free        joins the queue in etcd: waiting    RuntimeError        True    RuntimeError
    waiting     waits for the earlier callers       RuntimeError        True    RuntimeError
    held        waits for the release               releasing           False   those of the acquisition
    lost        joins the queue in etcd             raises LeaseLost    True    those of the lost acquisition
    releasing   waits for the release               RuntimeError        True    RuntimeError

`locked` asks the cluster in every state. A `with` block keeps the object until it exits, even if its lock is lost:
others wait for it, and `release` raises RuntimeError, as does acquiring the object inside its own block.

A lost acquisition stays until it is released, or its caller acquires the object again. If another running caller does,
the earlier caller still sees its own, so that it can neither use nor release the lock of its successor.

A caller that has exited, such as a helper task, may have acquired the lock for anyone. While a lost acquisition
remains, a release therefore frees the lock only if it comes from the task or thread that acquired it. An ambiguous
release raises, and counts for a lost acquisition instead, so repeating it frees the lock.

A decorated call holds a copy of the object, so that concurrent calls of a reader overlap. Between an object and its
copies, acquiring raises that RuntimeError only if the caller is known to hold up the block. Otherwise it waits.

A semaphore object has several acquisitions at a time, and `Slots` decides to which of them a call refers.

This module is the callers' side, and any thread may use it. `lock_attempt` is the side of the Trio thread.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from enum import Enum, auto
from typing import Final, Literal, Self

from trioetcd.client.blocks import Actor
from trioetcd.client.recipes.locks.lock_attempt import Attempt
from trioetcd.client.statements import Ticket, take_ticket

type LockState = Literal["free", "waiting", "held", "lost", "releasing"]
type FindActor = Callable[[], Actor]

_NOT_ACQUIRED: Final = "this {} object has not been acquired; enter it in a `with` block, or call `acquire` first"
_HELD_BY_BLOCK: Final = "this {} is held by a `with` block, which releases it on exit"
_AMBIGUOUS: Final = (
    "the lock is still held, because this release could belong to an earlier acquisition of the same object that was "
    "lost; call `release` once for each `acquire`, also after a loss, or give each caller its own lock object"
)
_WHICH_SLOT: Final = (
    "this semaphore object holds several slots, and none is known to be the caller's; use the value of its `with` "
    "statement, or give each caller its own object"
)
_LOST_MAX: Final = 16
"""The number of lost acquisitions to keep for callers that may never release them."""


class Phase(Enum):
    """An acquisition moves through these in order, and may end after any of them."""

    WAITING = auto()
    OWNED = auto()  # held or lost
    RELEASING = auto()


class Acquisition(ABC):
    """The handle for one use of a lock object, from waiting to releasing. A subclass keeps `attempt.hold` entered."""

    def __init__(self, attempt: Attempt, *, is_block: bool) -> None:
        """`is_block` is True for a `with` block, and False for `acquire`."""
        self.attempt: Final = attempt
        self.is_block: Final = is_block
        self.creator: Actor | None = None
        """The asyncio task that called `acquire`, and may have left the coroutine to another task."""
        self.is_settled = False
        """True if an ambiguous release has been counted for this lost acquisition."""
        self.ticket: Callable[[], Ticket | None] = take_ticket() if is_block else lambda: None
        """Returns what the exit of this block will be given, or None if the program calls `__exit__` itself."""
        self.phase = Phase.WAITING
        self._tokens = [True]  # of the threads that release together, one can pop this

    @property
    def caller(self) -> Actor:
        """The task or thread that ran `acquire`. Once a task like that of `wait_for` has exited, its creator."""
        actor = self.attempt.actor
        return actor if self.creator is None or actor.is_running() else self.creator

    @property
    def is_lost(self) -> bool:
        return self.attempt.is_lost

    @property
    def has_begun_release(self) -> bool:
        return not self._tokens

    def begin_release(self) -> bool:
        """Return False if another thread was faster."""
        try:
            self._tokens.pop()
        except IndexError:
            return False
        self.phase = Phase.RELEASING
        return True

    @abstractmethod
    def encloses_caller(self) -> bool:
        """Return True inside the acquisition's own `with` block."""

    def holds_up(self, later: Self) -> bool:  # noqa: ARG002 # subclasses compare the callers
        """Return True if this block cannot exit while the caller waits for `later`, and nothing ends that wait."""
        return self.encloses_caller()

    @abstractmethod
    def end(self) -> None:
        """Call `attempt.pass_turn` in the Trio thread."""


class Acquisitions[A: Acquisition]:
    """The acquisitions of one lock object. Signal handlers and finalizers may use it, so it takes no lock."""

    _kind = "lock"

    def __init__(self) -> None:
        self._all: list[A] = []  # changed only by single, atomic operations

    def state(self, actor: FindActor) -> LockState:
        if (owned := self.find(actor)) is not None:
            return "lost" if owned.is_lost else "held"
        phases = {one.phase for one in self._all.copy()}
        return "releasing" if Phase.RELEASING in phases else "waiting" if phases else "free"

    @property
    def newest(self) -> A | None:
        return next(reversed(self._owned()), None)

    def find(self, actor: FindActor) -> A | None:
        """Return the held or lost acquisition that the caller refers to."""
        if not (owned := self._owned()):
            return None
        *older, newest = owned
        if older and newest.caller.is_running() and newest.caller != actor():
            return next((one for one in reversed(older) if one.caller == actor()), newest)
        return newest

    def has_caller(self, actor: Actor) -> bool:
        return any(one.caller == actor for one in self._owned())

    def owned(self, actor: FindActor) -> A:
        if (owned := self.find(actor)) is None:
            raise RuntimeError(_NOT_ACQUIRED.format(self._kind))
        return owned

    @contextmanager
    def acquiring(self, acquisition: A) -> Iterator[None]:
        """The block enters `attempt.hold`. If it succeeds, the lock is held."""
        attempt = acquisition.attempt
        if sum(one.encloses_caller() for one in self._owned()) >= attempt.limit:
            raise RuntimeError(attempt.reentered)
        blocks: list[A] = attempt.blocks
        held = [one for one in blocks.copy() if one.phase is Phase.OWNED and not one.is_lost]
        if sum(one.holds_up(acquisition) for one in held) >= attempt.limit:
            attempt.refuse_endless_wait(only_behind_writer=attempt.is_shared)
        try:
            self._all.append(acquisition)
            yield
            acquisition.phase = Phase.OWNED
            if acquisition.is_block:
                blocks.append(acquisition)
            self._forget_earlier(acquisition, lambda actor: actor == acquisition.caller)
            self._forget_earlier(acquisition, lambda one: _has_exited(one) or one == acquisition.creator, _LOST_MAX)
        except BaseException:
            self.end(acquisition)
            raise

    @contextmanager
    def releasing(self, actor: FindActor, *, is_block: bool, ticket: Ticket | None = None) -> Iterator[A]:
        """The block exits `attempt.hold`."""
        take_ticket()  # an exit that is called by hand has just been looked up, but no entry follows
        for acquisition in self._releasable(actor, ticket, is_block=is_block):
            if acquisition.is_block == is_block and acquisition.begin_release():
                break
        else:
            is_in_block = not is_block and any(one.is_block for one in self._owned())
            raise RuntimeError((_HELD_BY_BLOCK if is_in_block else _NOT_ACQUIRED).format(self._kind))
        try:
            self._forget_earlier(acquisition, lambda earlier: earlier == actor())
            if not acquisition.is_lost:
                self._forget_earlier(acquisition, _has_exited)
            yield acquisition
        finally:
            self.end(acquisition)

    def _releasable(self, actor: FindActor, _ticket: Ticket | None, /, *, is_block: bool) -> list[A]:
        """Return the acquisitions that a release may refer to, in order of preference."""
        if (acquisition := self.newest if is_block else self.find(actor)) is None:
            return []
        if not (is_block or acquisition.is_block or acquisition.is_lost):
            self._refuse_ambiguous(acquisition, actor())
        return [acquisition]

    def _refuse_ambiguous(self, held: A, caller: Actor) -> None:
        """A running caller keeps its record, or it would see the guard of its successor."""
        if held.caller != caller and (lost := [one for one in self._earlier(held) if not one.is_settled]):
            counted = next((one for one in lost if one.caller == caller), lost[0])
            counted.is_settled = True
            if counted.caller == caller or _has_exited(counted.caller):
                self._remove(counted)
            raise RuntimeError(_AMBIGUOUS)

    def _owned(self) -> list[A]:
        """Return the owned acquisitions in the order of their turns, whenever their callers woke up.

        For a lock, all but the last are lost.
        """
        return sorted((one for one in self._all.copy() if one.phase is Phase.OWNED), key=lambda one: one.attempt.turn)

    def _earlier(self, acquisition: A) -> list[A]:
        return [one for one in self._owned() if one.attempt.turn < acquisition.attempt.turn]

    def _forget_earlier(self, acquisition: A, has_moved_on: Callable[[Actor], bool], keep: int = 0) -> None:
        for one in [one for one in reversed(self._earlier(acquisition)) if has_moved_on(one.caller)][keep:]:
            self._remove(one)

    def end(self, acquisition: A) -> None:
        try:
            acquisition.end()
        finally:
            self._remove(acquisition)

    def _remove(self, acquisition: A) -> None:
        with suppress(ValueError):  # it never held a block
            acquisition.attempt.blocks.remove(acquisition)
        with suppress(ValueError):  # another thread has just done so
            self._all.remove(acquisition)


class Slots[A: Acquisition](Acquisitions[A]):
    """The acquisitions of one semaphore object.

    A block releases its own slot. Those from `acquire` are interchangeable, because one task often acquires a slot that
    another releases. A lost one therefore stays until a release counts for it, or that release would free a held one.
    """

    _kind = "semaphore"

    def find(self, actor: FindActor) -> A | None:
        return next(iter(self._preferred(actor)), None)

    def owned(self, actor: FindActor) -> A:
        if len(self._owned()) > 1 and not self._own(actor):
            raise RuntimeError(_WHICH_SLOT)
        return super().owned(actor)

    def _own(self, actor: FindActor) -> list[A]:
        caller, owned = actor(), reversed(self._owned())
        return [one for one in owned if (one.encloses_caller() if one.is_block else one.caller == caller)]

    def _preferred(self, actor: FindActor) -> list[A]:
        return [*self._own(actor), *sorted(self._owned(), key=lambda one: not one.is_lost)]

    def _releasable(self, actor: FindActor, ticket: Ticket | None, /, *, is_block: bool) -> list[A]:
        if not is_block:
            return self._preferred(actor)
        if found := [one for one in self._owned() if ticket is not None and one.ticket() is ticket]:
            return found
        by_hand = [one for one in reversed(self._owned()) if one.is_block and one.ticket() is None]
        if len(by_hand) > 1 and not (by_hand := [one for one in by_hand if one.encloses_caller()]):
            raise RuntimeError(_WHICH_SLOT)
        return by_hand

    def _earlier(self, acquisition: A) -> list[A]:  # noqa: ARG002 # no slot supersedes another
        return []


def _has_exited(caller: Actor) -> bool:
    return not caller.is_running()
