"""Reads many sockets through one epoll instance and serves their connections inline.

The obvious design is a task per connection that waits in `trio.lowlevel.wait_readable`, which platforms without epoll
use. That costs a task switch and two `epoll_ctl` calls per request. With 64 connections, `bench load` serves 1.5 to 2.8
times as many requests through this reader. With a few busy gRPC connections the two designs are equally fast.

Each socket is registered once, edge-triggered, with a private epoll instance, and a single Trio task waits on that
instance. Requests need no `epoll_ctl` calls, and a burst of requests needs only one wait.

A connection can pass a callback to `wait`, which runs instead of waking its task and so saves a task switch.

After serving a single request, the reader polls briefly before it sleeps (`BusyPoll`), because a nearby client sends
its next request about 50 microseconds after the response.

Edge-triggered epoll reports each change only once, so the reader records for each socket:

- an event that arrived while no task was waiting;
- a read that filled its buffer, since more data may remain;
- TCP urgent data, which cuts a read short and requires a second read (the urgent byte is ignored, as in Go);
- EOF or an error, after which the socket is always ready.
"""

import select
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import outcome
import trio
from trio.lowlevel import wait_readable

from trioetcd.net.sockets.busy_poll import BusyPoll
from trioetcd.net.sockets.inline import InlineCalls
from trioetcd.net.sockets.outbox import Outbox
from trioetcd.net.sockets.pacing import pace

_EVENTS_MAX: Final = 256
ITERATION_SECONDS: Final = 0.001
"""How long the reader may poll and serve before it yields to other tasks."""
_BUSY_POLL_SECONDS: Final = 0.00006
"""How long to poll for a nearby client's next request."""
_TRY_EVERY: Final = 64
_GATHER_FROM: Final = 3
"""Responses are batched when at least this many connections are being served."""

_INPUT: Final = select.EPOLLIN if hasattr(select, "epoll") else 0
"""The event mask of a socket that is readable and has no other condition."""


class EpollReader:
    """Wakes tasks, or runs their callbacks, when their sockets become readable. Requires `run` to be running."""

    def __init__(
        self,
        *,
        busy_poll: BusyPoll | None = None,
        stopwatch: Callable[[], float] = trio.current_time,
    ) -> None:
        self._stopwatch = stopwatch
        self.outbox: Final = Outbox()
        self._busy_poll = busy_poll if busy_poll is not None and busy_poll.is_enabled else None
        self._poll_succeeded = False  # whether the last busy poll found a request
        self._pauses = 0  # number of opportunities to poll
        self._epoll = select.epoll()
        self._watched = 0
        self._waiting: dict[int, trio.lowlevel.Task] = {}
        self._serving: dict[int, Callable[[], bool]] = {}  # `LeanSocketStream._serve` of each waiting task
        self._ready: set[int] = set()
        self._urgent: set[int] = set()
        self._ended: set[int] = set()
        self._ends = select.EPOLLRDHUP | select.EPOLLHUP | select.EPOLLERR
        self._burst = 0  # size of the batch being served
        self._has_woken = False  # a task is runnable, so do not busy-poll
        self.calls: Final = InlineCalls()

    @classmethod
    def create(
        cls,
        *,
        busy_poll: BusyPoll | None = None,
        stopwatch: Callable[[], float] = trio.current_time,
    ) -> EpollReader | None:
        """Return a reader, or None if the platform has no epoll.

        `stopwatch` returns seconds. Without `busy_poll`, the reader sleeps as soon as it is idle.
        """
        if not hasattr(select, "epoll"):
            return None
        return cls(busy_poll=busy_poll, stopwatch=stopwatch)

    def add(self, fd: int) -> None:
        """Register a socket. Call `remove` before closing it."""
        self._epoll.register(fd, select.EPOLLIN | select.EPOLLPRI | select.EPOLLRDHUP | select.EPOLLET)
        self._watched += 1

    def remove(self, fd: int) -> None:
        """Unregister a socket. A task waiting on it gets `ClosedResourceError`."""
        self._epoll.unregister(fd)
        self._watched -= 1
        self._ready.discard(fd)
        self._urgent.discard(fd)
        self._ended.discard(fd)
        if fd in self._waiting:
            self.wake(fd, trio.ClosedResourceError("this connection is closed"))

    def wake(self, fd: int, error: Exception | None = None) -> None:
        """Wake the task waiting on the socket, raising `error` in it if given."""
        self._has_woken = True
        self._serving.pop(fd, None)
        if (task := self._waiting.pop(fd, None)) is not None:
            trio.lowlevel.reschedule(task, outcome.Value(None) if error is None else outcome.Error(error))

    def is_gathering(self) -> bool:
        """Return True if enough requests are in progress to batch their responses."""
        return self._burst >= _GATHER_FROM or self._watched - len(self._waiting) + self.calls.count >= _GATHER_FROM

    def has_ended(self, fd: int) -> bool:
        """Return True if the socket has reported EOF or an error, even if data remains to be read."""
        return fd in self._ended

    def mark_readable(self, fd: int) -> None:
        """Mark the socket as still readable after a read that filled its buffer."""
        self._ready.add(fd)

    def serve_deferred(self, fd: int) -> None:
        """Repeat the event of a socket whose callback did not read it."""
        self._serve_each(((fd, _INPUT),))

    async def wait(self, fd: int, serve: Callable[[], bool] | None = None) -> None:
        """Wait until the socket may be readable. Only one task may wait per socket. This is a checkpoint.

        If `serve` is given, it is called for each event, and the task only wakes when it returns True. Its exceptions
        are raised here.
        """
        if fd in self._ready or fd in self._ended:
            await trio.lowlevel.checkpoint_if_cancelled()  # cancellation must not lose the event
            if fd in self._urgent:
                self._urgent.discard(fd)  # stays ready for one more read
            else:
                self._ready.discard(fd)
            await trio.lowlevel.cancel_shielded_checkpoint()
            return
        if fd in self._waiting:
            raise trio.BusyResourceError("another task is already waiting for this socket")
        self._waiting[fd] = trio.lowlevel.current_task()
        if serve is not None:
            self._serving[fd] = serve

        def abort(_: object) -> trio.lowlevel.Abort:
            del self._waiting[fd]
            self._serving.pop(fd, None)
            return trio.lowlevel.Abort.SUCCEEDED

        await trio.lowlevel.wait_task_rescheduled(abort)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve sockets and flush the outbox until canceled."""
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
            end = self._stopwatch() + ITERATION_SECONDS
            while ready and self._serve_and_expect(ready):
                if self._stopwatch() >= end:
                    await trio.lowlevel.checkpoint()
                    end = self._stopwatch() + ITERATION_SECONDS
                ready = self._poll_for_client()

    def _pass_on_ended(self, ready: list[tuple[int, int]]) -> list[tuple[int, int]]:
        """Hand disconnected sockets to their tasks, poll for more events, and return the sockets to serve.

        epoll reports events in order, so a request could otherwise be queued after thousands of disconnects.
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
        """Busy-poll for the next request. After an unsuccessful poll, only retry occasionally."""
        self._pauses += 1
        assert self._busy_poll is not None
        if not self._poll_succeeded and self._pauses % _TRY_EVERY:
            return []
        for _ in self._busy_poll.turns(_BUSY_POLL_SECONDS):
            if ready := self._epoll.poll(0, _EVENTS_MAX):
                self._poll_succeeded = True
                return ready
        self._poll_succeeded = False
        return []

    def _serve_and_expect(self, ready: Sequence[tuple[int, int]]) -> bool:
        """Serve the sockets. Return True if there was only one and no work is pending, so polling is worthwhile."""
        self._has_woken = False
        self._serve_all(ready)
        return not (self._has_woken or self.calls.count) and len(ready) == 1

    def _serve_all(self, ready: Sequence[tuple[int, int]]) -> None:
        with self.outbox:
            self._burst = len(ready)
            self._serve_each(ready)
            self._burst = 0

    def _serve_each(self, ready: Sequence[tuple[int, int]]) -> None:
        serving = self._serving
        for fd, events in ready:
            if events != _INPUT or fd not in serving:
                self._pass_on(fd, events)
                continue
            try:
                if serving[fd]():
                    self.wake(fd)  # does nothing if the task is already awake
            except Exception as error:  # noqa: BLE001 # re-raised in the waiting task
                self.wake(fd, error)

    def _pass_on(self, fd: int, events: int) -> None:
        """Wake the socket's task, or record the event if the task is not waiting."""
        self._has_woken = True
        if events & self._ends:
            self._ended.add(fd)
        if events & select.EPOLLPRI:
            self._ready.add(fd)
            if fd not in self._waiting:  # otherwise this event triggers the first of the two reads
                self._urgent.add(fd)
        if fd not in self._waiting:
            self._ready.add(fd)
        elif fd in self._ended:
            pace(partial(self.wake, fd))  # thousands of clients may disconnect together
        else:
            self.wake(fd)

    def close(self) -> None:
        self._epoll.close()
