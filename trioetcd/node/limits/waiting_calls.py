"""The calls that wait because their client is over its rate.

A client's connections take turns, and each connection's calls get theirs in order. Users that share a connection, as
they do behind a proxy, wait separately. That is why this is not a `FairQueue`, which files a connection under one user.

    state        meaning                                             ends
    QUEUED       waits for a turn                                    at its turn, or is refused at its deadline
    FOLLOWING    a release (`unlocking.py`), which needs no turn     when its connection's earlier writes have left
    STARTING     may start, and holds back later writes              when its caller has started it, and calls `leave`

Trio runs tasks in any order, so waking two writes in order would not start them in order. Hence the last state.

A release that passed earlier writes would let them be applied after the lock that guarded them is gone. So when its own
time runs out, it ends their wait too.
"""

import math
from collections import OrderedDict
from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from heapq import heapify, heappop, heappush
from itertools import count
from typing import Final, NamedTuple

import trio

from trioetcd.scheduling.fairness.flows import BUDGET, CALL_COST, Client, Flow
from trioetcd.scheduling.waiters import Parked
from trioetcd.util.buffer_memory import BufferMemory, Divisors

CLIENT_BYTES_MAX: Final = 32 << 20
MEMBER_BYTES_MAX: Final = 128 << 20
"""A client is admitted only while it holds less than is free, so a few floods do not lock the others out."""

_SLEEP_SECONDS_MIN: Final = 0.001  # a shorter sleep could be lost in rounding
_SLEEP_SECONDS_MAX: Final = 0.5  # a change of the limits is noticed within this time
_TIMERS_PER_CALL_MAX: Final = 4  # at most two are in use: its own, and its client's


class Call(NamedTuple):
    """Describes a call of a client that has a rate."""

    client: Client
    flow: Flow
    size_bytes: int
    seconds_max: float
    is_write: bool
    claim_release: Callable[[], bool]
    """Return True if the call needs no turn. It is asked on arrival, and again before a refusal for lack of time."""
    refusal: Callable[[], Exception]


class _Caller(NamedTuple):
    start: Callable[[], None]
    refuse: Callable[[Exception], None]
    has_hung_up: Callable[[], bool]


class _State(Enum):
    QUEUED = auto()
    FOLLOWING = auto()
    STARTING = auto()


class Ticket:
    """A call's place in the queue. Its owner calls `notify` or `wait` before its next checkpoint."""

    __slots__ = ("_remove", "call", "caller", "due_at", "lane", "number", "state")

    def __init__(self, call: Call, lane: _Lane, number: int, remove: Callable[[Ticket], None]) -> None:
        self.call = call
        self.lane: Final = lane
        self.number: Final = number
        self.state = _State.QUEUED
        self.due_at = math.inf
        self.caller: _Caller | None = None
        self._remove = remove

    def notify(
        self, start: Callable[[], None], refuse: Callable[[Exception], None], has_hung_up: Callable[[], bool]
    ) -> None:
        """Have either `start` or `refuse` called from the queue's task. They must not raise."""
        self.caller = _Caller(start, refuse, has_hung_up)

    def leave(self) -> None:
        """Give up the place, because the call has started or ended. This may be called more than once."""
        if self.caller is not None:
            self.caller = None
            self._remove(self)
            self.call = self.call._replace(claim_release=lambda: False)  # a stale timer must not hold the request

    async def wait(self) -> None:
        """Wait for the turn, or raise the call's refusal. A write must start before the next checkpoint."""
        parked = Parked()
        self.notify(partial(parked.wake, None), parked.fail, parked.has_hung_up)
        try:
            await parked.wait()
        finally:
            self.leave()


class _Lane:
    """One client's calls on one connection, oldest first."""

    __slots__ = ("line", "overdue_until", "queued", "writes")

    def __init__(self, line: _Line) -> None:
        self.line: Final = line
        self.queued: Final[OrderedDict[Ticket, None]] = OrderedDict()
        self.writes: Final[OrderedDict[Ticket, None]] = OrderedDict()  # in any state; only the first may start
        self.overdue_until = -1  # the number of the latest release whose time has run out


class _Line:
    """One client's calls."""

    __slots__ = ("client", "due_at", "lanes", "ready", "size_bytes")

    def __init__(self, client: Client) -> None:
        self.client: Final = client
        self.lanes: Final[dict[Flow, _Lane]] = {}
        self.ready: Final[OrderedDict[_Lane, None]] = OrderedDict()  # the lanes that can use a turn, next first
        self.size_bytes = 0
        self.due_at = math.inf


class QueueFull(Exception):
    """The client or the member has too many waiting calls."""


class WaitingCalls:
    """Starts waiting calls at their clients' rates. Requires `run` to be running."""

    def __init__(self, buffers: BufferMemory) -> None:
        self._buffers = buffers
        self._lines: dict[Client, _Line] = {}
        self._count = self._size_bytes = 0
        self._numbers = count()
        self._timers: list[tuple[float, int, Ticket | _Line]] = []  # a heap; stale unless the time is `due_at`
        self._sleep = trio.CancelScope()

    def enter(self, call: Call) -> Ticket | None:
        """Return None if the call may start immediately, and otherwise its ticket. Raises `QueueFull`."""
        client, now = call.client, trio.current_time()
        line = self._lines.get(client)
        lane = None if line is None else line.lanes.get(call.flow)
        is_release = call.claim_release()
        if (lane is None or not lane.writes) if is_release else (line is None and not _take_turn(client, now)):
            return None
        free_bytes = self._buffers.limit(MEMBER_BYTES_MAX, Divisors.RATE_LIMITED_CALLS) - self._size_bytes
        is_full = (0 if line is None else line.size_bytes) >= min(CLIENT_BYTES_MAX, free_bytes)
        if is_full and not is_release:
            raise QueueFull
        if line is None:
            line = self._lines[client] = _Line(client)
        if lane is None:
            lane = line.lanes[call.flow] = _Lane(line)
        ticket = Ticket(call, lane, next(self._numbers), self._remove)
        if is_release:
            ticket.state = _State.FOLLOWING
        else:
            lane.queued[ticket] = None
        if call.is_write:
            lane.writes[ticket] = None
        self._account(ticket, +1)
        self._schedule(ticket, now if is_full else now + call.seconds_max)
        self._advance(lane)
        return ticket

    def _remove(self, ticket: Ticket) -> None:
        lane, line = ticket.lane, ticket.lane.line
        lane.queued.pop(ticket, None)
        lane.writes.pop(ticket, None)
        ticket.due_at = math.inf
        self._account(ticket, -1)
        self._advance(lane)
        if not lane.queued and not lane.writes:
            del line.lanes[ticket.call.flow]
            if not line.lanes:
                line.due_at = math.inf
                del self._lines[line.client]
                line.client.update_pace()
        if len(self._timers) > _TIMERS_PER_CALL_MAX * self._count:
            self._timers[:] = [timer for timer in self._timers if timer[2].due_at == timer[0]]
            heapify(self._timers)

    def _account(self, ticket: Ticket, sign: int) -> None:
        call = ticket.call
        self._count += sign
        call.client.waiting += sign
        self._size_bytes += sign * call.size_bytes
        ticket.lane.line.size_bytes += sign * call.size_bytes

    def _advance(self, lane: _Lane) -> None:
        """Schedule whatever a change of the lane has made possible."""
        line, now = lane.line, trio.current_time()
        write = next(iter(lane.writes), None)
        if write is not None and (write.state is _State.FOLLOWING or write.number < lane.overdue_until):
            self._schedule(write, now)
        first = next(iter(lane.queued), None)
        if first is None or (first.call.is_write and first is not write):
            line.ready.pop(lane, None)
        elif lane not in line.ready:
            line.ready[lane] = None
            self._schedule(line, now)

    def _schedule(self, item: Ticket | _Line, at: float) -> None:
        if at < item.due_at:
            item.due_at = at
            heappush(self._timers, (at, next(self._numbers), item))
            self._sleep.deadline = min(self._sleep.deadline, at)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Start and refuse calls until cancelled, at the cost of one client's budget per event loop iteration."""
        task_status.started()
        timers = self._timers
        while True:
            with trio.CancelScope(deadline=timers[0][0] if timers else math.inf) as self._sleep:
                await trio.sleep_forever()
            now, cost = trio.current_time(), 0
            while timers and timers[0][0] <= now and cost < BUDGET:
                at, _, item = heappop(timers)
                cost += 1
                if item.due_at == at:
                    item.due_at = math.inf
                    cost += self._serve(item, now) if isinstance(item, _Line) else self._end_wait(item)

    def _serve(self, line: _Line, now: float) -> int:
        """Give a turn to the client's next connection, if the rate allows it. Return the cost."""
        if not line.ready:
            return 0
        lane = next(iter(line.ready))
        ticket = next(iter(lane.queued))
        is_wanted = _is_wanted(ticket)
        if is_wanted and (seconds := _take_turn(line.client, now)):
            self._schedule(line, now + min(max(seconds, _SLEEP_SECONDS_MIN), _SLEEP_SECONDS_MAX))
            return 0
        self._schedule(line, now)
        if not is_wanted:
            return _refuse(ticket)
        line.ready.move_to_end(lane)
        return self._start(ticket)

    def _end_wait(self, ticket: Ticket) -> int:
        """Handle a call whose time has run out, or a release that has become the first write. Return the cost."""
        lane = ticket.lane
        if ticket.state is _State.STARTING:
            return 0
        if not _is_wanted(ticket) or (ticket.state is _State.QUEUED and not ticket.call.claim_release()):
            return _refuse(ticket)
        if ticket is next(iter(lane.writes)):
            return self._start(ticket)
        ticket.state = _State.FOLLOWING
        lane.queued.pop(ticket, None)
        lane.overdue_until = max(lane.overdue_until, ticket.number)
        self._advance(lane)
        return 0

    def _start(self, ticket: Ticket) -> int:
        caller, flow = ticket.caller, ticket.call.flow
        assert caller is not None, "a ticket in the queue has a caller"
        ticket.state = _State.STARTING
        ticket.lane.queued.pop(ticket, None)
        if ticket.call.is_write:
            self._advance(ticket.lane)
        else:
            ticket.leave()
        spent = flow.client.spent
        flow.charge(CALL_COST)
        caller.start()
        return max(flow.client.spent - spent, CALL_COST)


def _take_turn(client: Client, now: float) -> float:
    """Take a turn and return 0, or return the seconds until there is one."""
    return 0 if client.allowance is None else client.allowance.take_call(now)


def _is_wanted(ticket: Ticket) -> bool:
    return ticket.caller is not None and not ticket.call.client.is_blocked and not ticket.caller.has_hung_up()


def _refuse(ticket: Ticket) -> int:
    caller = ticket.caller
    assert caller is not None, "a ticket in the queue has a caller"
    ticket.leave()
    caller.refuse(ticket.call.refusal())
    return CALL_COST
