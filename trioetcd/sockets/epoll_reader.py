"""One epoll for many sockets, whose connections are served inline, in the turn in which epoll reports them.

Trio waits for a socket with two `epoll_ctl` calls, one to arm it and one to disarm it. Here each socket is registered
once, edge-triggered, with an epoll of our own; one task waits in Trio for that epoll itself, which is readable while it
has news. A request costs no `epoll_ctl`, and a burst of requests one wait. Measured with a trivial handler at 64
connections: 16.4 instead of 22.3 microseconds of CPU a request, 40,000 instead of 31,000 requests a second.

A connection may leave a function to be called in place of waking its task (`wait`). A request that is answered by it
costs no step of the scheduler, which is a fifth of what a range costs.

After answering a single request, the reader polls briefly before it sleeps (`BusyPoll`), because a nearby client sends
its next request about 50 microseconds after the response.

An edge tells of a change, not of a state, so four things are remembered for a socket: an edge that came while nobody
waited; that a read filled its buffer, and more may be there; that an urgent byte came, before which a read stops, so
that it takes another one to see what follows (the byte itself is passed over, as by Go's server); and that the other
side ended its stream or the connection broke, after which it is always ready.
"""

from __future__ import annotations

import select
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import outcome
import trio
from trio.lowlevel import wait_readable

from trioetcd.sockets.busy_poll import BusyPoll
from trioetcd.sockets.inline import InlineCalls
from trioetcd.sockets.outbox import Outbox
from trioetcd.sockets.pacing import pace

_EVENTS_MAX: Final = 256
TURN_SECONDS: Final = 0.001
"""The time after which every other task has its turn."""
_MOMENT_SECONDS: Final = 0.00006
"""The time within which a client near by asks again."""
_TRY_EVERY: Final = 64
_GATHER_FROM: Final = 3
"""Connections served at once from which it pays to let their answers leave together."""

_INPUT: Final = select.EPOLLIN if hasattr(select, "epoll") else 0
"""The events of a socket that has data, and nothing out of the ordinary."""


class EpollReader:
    """Wakes tasks when their sockets can be read, or serves in their place, while `run` is running."""

    def __init__(
        self,
        *,
        busy_poll: BusyPoll | None = None,
        stopwatch: Callable[[], float] = trio.current_time,
    ) -> None:
        self._stopwatch = stopwatch
        self.outbox: Final = Outbox()
        self._busy_poll = busy_poll if busy_poll is not None and busy_poll.is_enabled else None
        self._poll_pays = False  # a client was there again within a moment, the last time
        self._pauses = 0  # after an answer to a single client
        self._epoll = select.epoll()
        self._watched = 0
        self._waiting: dict[int, trio.lowlevel.Task] = {}
        self._serving: dict[int, Callable[[], bool]] = {}  # of those that wait
        self._ready: set[int] = set()
        self._urgent: set[int] = set()
        self._ended: set[int] = set()
        self._ends = select.EPOLLRDHUP | select.EPOLLHUP | select.EPOLLERR
        self._burst = 0  # sockets that became ready together, while they are served
        self._has_woken = False  # a task has to run: no time for a busy poll
        self.calls: Final = InlineCalls()

    @classmethod
    def create(
        cls,
        *,
        busy_poll: BusyPoll | None = None,
        stopwatch: Callable[[], float] = trio.current_time,
    ) -> EpollReader | None:
        """A reader where the system has epoll; None elsewhere, where each connection waits by itself.

        `stopwatch` is in seconds. Without a `busy_poll` the reader sleeps as soon as nothing is there.
        """
        if not hasattr(select, "epoll"):
            return None
        return cls(busy_poll=busy_poll, stopwatch=stopwatch)

    def add(self, fd: int) -> None:
        """Register a socket, until `remove`, which must come before it is closed."""
        self._epoll.register(fd, select.EPOLLIN | select.EPOLLPRI | select.EPOLLRDHUP | select.EPOLLET)
        self._watched += 1

    def remove(self, fd: int) -> None:
        """Forget a socket; a task that waits for it is woken with ClosedResourceError."""
        self._epoll.unregister(fd)
        self._watched -= 1
        self._ready.discard(fd)
        self._urgent.discard(fd)
        self._ended.discard(fd)
        if fd in self._waiting:
            self.wake(fd, trio.ClosedResourceError("this connection was closed by this program"))

    def wake(self, fd: int, error: Exception | None = None) -> None:
        """Let a wait for the socket return, though nothing came; or let it raise `error`."""
        self._has_woken = True
        self._serving.pop(fd, None)
        if (task := self._waiting.pop(fd, None)) is not None:
            trio.lowlevel.reschedule(task, outcome.Value(None) if error is None else outcome.Error(error))

    def is_gathering(self) -> bool:
        """True if answers should leave together: several requests are being served."""
        return self._burst >= _GATHER_FROM or self._watched - len(self._waiting) + self.calls.count >= _GATHER_FROM

    def more_may_be_there(self, fd: int) -> None:
        """A read filled its buffer: the next wait must not wait for an edge."""
        self._ready.add(fd)

    async def wait(self, fd: int, serve: Callable[[], bool] | None = None) -> None:
        """Wait until a read is worth trying; one task a socket. A checkpoint.

        With `serve`, that is called when something comes, in place of waking the task, until it returns True. Its
        exceptions are raised here.
        """
        if fd in self._ready or fd in self._ended:
            await trio.lowlevel.checkpoint_if_cancelled()  # the edge is not forgotten before the read is certain
            if fd in self._urgent:
                self._urgent.discard(fd)  # and it is ready for one more read
            else:
                self._ready.discard(fd)
            await trio.lowlevel.cancel_shielded_checkpoint()
            return
        self._waiting[fd] = trio.lowlevel.current_task()
        if serve is not None:
            self._serving[fd] = serve

        def abort(_: object) -> trio.lowlevel.Abort:
            del self._waiting[fd]
            self._serving.pop(fd, None)
            return trio.lowlevel.Abort.SUCCEEDED

        await trio.lowlevel.wait_task_rescheduled(abort)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve sockets, and send what is gathered in the outbox, until cancelled."""
        async with trio.open_nursery() as nursery:
            await nursery.start(self.outbox.run)
            nursery.start_soon(self._serve)
            task_status.started()

    async def _serve(self) -> None:
        epoll_fd = self._epoll.fileno()
        while True:
            await wait_readable(epoll_fd)
            ready = self._epoll.poll(0, _EVENTS_MAX)
            if len(ready) == _EVENTS_MAX:
                ready = self._pass_on_ended(ready)
            if self._busy_poll is None:
                self._serve_all(ready)
                continue
            end = self._stopwatch() + TURN_SECONDS
            while ready and self._serve_and_expect(ready):
                if self._stopwatch() >= end:
                    await trio.lowlevel.checkpoint()
                    end = self._stopwatch() + TURN_SECONDS
                ready = self._poll_for_client()

    def _pass_on_ended(self, ready: list[tuple[int, int]]) -> list[tuple[int, int]]:
        """Pass on the sockets that have ended, and poll for others in their place; return those to be served.

        Thousands may end at once, and epoll reports sockets in their order: a request would wait behind them for turns.
        """
        served: list[tuple[int, int]] = []
        while len(ready) == _EVENTS_MAX:
            for fd, events in ready:
                if events & self._ends:
                    self._pass_on(fd, events)
                else:
                    served.append((fd, events))
            if len(served) >= _EVENTS_MAX:
                return served
            ready = self._epoll.poll(0, _EVENTS_MAX)
        return served + ready

    def _poll_for_client(self) -> list[tuple[int, int]]:
        """Busy-poll for the next request; only now and then if nothing came the last time."""
        self._pauses += 1
        assert self._busy_poll is not None
        if not self._poll_pays and self._pauses % _TRY_EVERY:
            return []
        for _ in self._busy_poll.turns(_MOMENT_SECONDS):
            if ready := self._epoll.poll(0, _EVENTS_MAX):
                self._poll_pays = True
                return ready
        self._poll_pays = False
        return []

    def _serve_and_expect(self, ready: Sequence[tuple[int, int]]) -> bool:
        """Serve all sockets; True when that was one, no task was woken, and it pays to poll for the next."""
        self._has_woken = False
        self._serve_all(ready)
        return not (self._has_woken or self.calls.count) and len(ready) == 1

    def _serve_all(self, ready: Sequence[tuple[int, int]]) -> None:
        outbox = self.outbox
        self._burst, outbox.is_held = len(ready), True
        self._serve_each(ready)
        self._burst, outbox.is_held = 0, False
        if outbox.streams or outbox.group:
            outbox.flush()

    def _serve_each(self, ready: Sequence[tuple[int, int]]) -> None:
        serving = self._serving
        for fd, events in ready:
            if events != _INPUT or fd not in serving:
                self._pass_on(fd, events)
                continue
            try:
                if serving[fd]():
                    self.wake(fd)  # unless it was woken meanwhile
            except Exception as error:  # noqa: BLE001 # it is raised, in the task that waits
                self.wake(fd, error)

    def _pass_on(self, fd: int, events: int) -> None:
        """Wake the socket's task; keep an edge for it that came meanwhile, as epoll reports it only once."""
        self._has_woken = True
        if events & self._ends:
            self._ended.add(fd)
        if events & select.EPOLLPRI:
            self._ready.add(fd)
            if fd not in self._waiting:  # else this edge wakes it for the first of two reads
                self._urgent.add(fd)
        if fd not in self._waiting:
            self._ready.add(fd)
        elif fd in self._ended:
            pace(partial(self.wake, fd))  # its task is about to end, as thousands may be
        else:
            self.wake(fd)

    def close(self) -> None:
        """Close the epoll."""
        self._epoll.close()
