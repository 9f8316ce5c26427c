"""Clients, their connections, and the cost of their work."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final, Protocol

import trio

from trioetcd.scheduling.fairness.limits import Allowance
from trioetcd.util.buffer_memory import BufferMemory

# The unit of cost is one key that is read, about 3 microseconds.
STEP_COST: Final = 8
"""Reading a socket, or serving a read that has waited."""
CALL_COST: Final = 16
"""Decoding and starting a call, and sending its response."""
TASK_COST: Final = 32
"""Starting or waking a task, and the little that it does before it waits again."""

BUDGET: Final = 1024
"""What a client may spend in one event loop iteration. Beside that much, an iteration's own cost is negligible."""

STREAM_BYTES: Final = 32 << 10
"""The memory of an open stream: its tasks, its queues, and over HTTP/1.1 its connection."""


@dataclass(frozen=True, eq=False, slots=True)
class OpenStream:
    """A call that lasts until it is ended: a stream, or a wait for a lock, an election or a v2 event."""

    end: Callable[[], None]
    is_urgent: bool = False
    size_bytes: int = 0  # of a request that it keeps


class Client:
    """A user or an IP address. Its counts are totals since it entered the table (`clients.py`)."""

    def __init__(self, name: str, *, is_user: bool = False, buffers: BufferMemory | None = None) -> None:
        self.buffers = buffers or BufferMemory()
        self.name: Final = name
        self.is_user: Final = is_user
        self.spent = 0  # above the budget in debt, and below zero with credit; reduced only by `Turns`
        self.is_renewing = False  # `Turns` will reduce `spent` in the next iteration
        self.is_root = False  # as of its latest call
        self.allowance: Allowance | None = None  # None if no entry of the limits file applies
        self.is_paced = False  # it has a rate, or calls that still wait from when it had one
        self.calls: Final[defaultdict[str, int]] = defaultdict(int)  # by RPC, including refused calls
        self.received_bytes = self.sent_bytes = 0
        self.connections = self.watchers = self.waiting = 0  # current counts
        self.hosts: Final[dict[str, int]] = {}  # a user's connections, by address
        self.refusals = 0
        self.refused_at = float("-inf")
        self.streams: Final[dict[OpenStream, None]] = {}  # ordered, so that simulations are repeatable

    @property
    def is_blocked(self) -> bool:
        return self.allowance is not None and self.allowance.entry.blocked

    def update_pace(self) -> None:
        has_rate = self.allowance is not None and self.allowance.entry.calls_per_second is not None
        self.is_paced = has_rate or self.waiting > 0

    @contextmanager
    def streaming(self, stream: OpenStream) -> Iterator[None]:
        """During the block, end the stream if this client is blocked. It ends immediately if memory is short."""
        fits = self.buffers.admits_kept(is_urgent=stream.is_urgent)
        self.streams[stream] = None
        self.buffers.kept_bytes += STREAM_BYTES + stream.size_bytes
        try:
            if self.is_blocked or not fits:
                stream.end()
            yield
        finally:
            del self.streams[stream]
            self.buffers.kept_bytes -= STREAM_BYTES + stream.size_bytes


class Scheduler(Protocol):
    """Implemented by `Turns`."""

    latest: Client | None
    """The client that took the latest turn."""

    def switch_to(self, client: Client) -> None: ...

    def renew(self, client: Client) -> None: ...

    def defer(self, flow: Flow, step: Callable[[], object], *, first: bool) -> None: ...


class Flow:
    """One connection's claim to its client's turns. Its deferred steps run in order."""

    __slots__ = ("_scheduler", "address", "client", "counted_for", "credentials", "waiting_since", "was_held")

    def __init__(self, address: Client, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self.address: Final = address
        self.client = address  # or the verified user of the latest call
        self.credentials: object = None  # those that verified `client`, if it may be assumed for the next call
        self.counted_for: set[Client] = set()  # the clients whose `connections` include it; empty once it has closed
        self.waiting_since: float | None = None  # set while it has deferred steps, except during its turn
        self.was_held = False  # it has waited so long that its client may have given up (`scheduling/hangups.py`)

    def take_turn(self, cost: int) -> bool:
        """Charge for a step and return True, or return False if the step must be deferred."""
        client = self.client
        if client is not self._scheduler.latest:
            self._scheduler.switch_to(client)
        if client.spent >= BUDGET or self.waiting_since is not None:
            return False
        client.spent += cost
        if 2 * client.spent >= BUDGET and not client.is_renewing:
            self._scheduler.renew(client)
        return True

    def continue_turn(self, cost: int) -> bool:
        """Like `take_turn`, for a further step of a turn that has begun. It may overdraw the budget by as much again.

        Stopping exactly at the budget would split a connection's bursts into ever smaller ones, each with its own
        system calls.
        """
        client = self.client
        if client.spent >= 2 * BUDGET:
            return False
        client.spent += cost
        if 2 * client.spent >= BUDGET and not client.is_renewing:
            self._scheduler.renew(client)
        return True

    def charge(self, cost: int) -> None:
        """Charge for work whose cost is known only afterward."""
        client = self.client
        client.spent += cost
        if 2 * client.spent >= BUDGET and not client.is_renewing:
            self._scheduler.renew(client)

    def defer(self, step: Callable[[], object], *, first: bool = False) -> None:
        """Run `step` in a later turn, even if the connection has closed by then. It must not raise.

        `first` is for the rest of an interrupted step.
        """
        self._scheduler.defer(self, step, first=first)

    async def wait_turn(self, cost: int) -> None:
        """Wait until the current task may do work of this cost. This is a checkpoint only if it has to wait."""
        if self.take_turn(cost):
            return
        granted = trio.Event()

        def grant() -> None:
            self.charge(cost)
            granted.set()

        self.defer(grant)
        await granted.wait()


class _Unscheduled(Flow):
    __slots__ = ()

    def __init__(self) -> None:
        self.client = self.address = Client("")  # type: ignore[misc] # `Flow.__init__` needs a scheduler
        self.credentials = self.waiting_since = None
        self.was_held = False
        self.counted_for = set()

    def take_turn(self, cost: int) -> bool:  # noqa: ARG002 # an override
        return True

    continue_turn = take_turn

    def charge(self, cost: int) -> None:
        """Do nothing."""


OWN: Final[Flow] = _Unscheduled()
"""The flow of the member's own work and its peers'. It has no budget and no window, but takes turns at locks."""

current_flow: Final[ContextVar[Flow]] = ContextVar("flow", default=OWN)
"""The flow that the current task serves. Code that runs inline in another task uses `CallContext.flow`."""
