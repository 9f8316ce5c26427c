"""Runs several Trio event loops and their blocking jobs in one process, one at a time, on virtual time.

The work of a request depends on timing: on what a read finds in the socket, on whether an fsync ends before an
acknowledgement arrives, and on the number of heartbeats in between. Lockstep makes all of that repeatable on a busy
machine. Sockets, epoll, files and threads stay real.

Each round gives every loop that has input or an expired timer a turn, which lasts until the loop would sleep. Then one
blocking job of each loop runs, and the clock advances. Loopback delivers data during the send, so none is in flight.
"""

import select
import socket
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from queue import SimpleQueue
from typing import Any, Final

import trio
from trio._core._run import GLOBAL_RUN_CONTEXT

ROUND_SECONDS: Final = 0.00015
"""A single write then takes about a millisecond, as it does on a fast disk."""
_WAIT_SECONDS_MAX: Final = 60
_BUFFER_BYTES: Final = 212_992
"""The most that Linux has long allowed by default, so that every host grants the same."""

Job = Callable[[], None]


def make_tcp_repeatable() -> None:
    """Keep real time from deciding how much a send accepts, on every TCP socket that this process opens later.

    Linux sizes buffers by the measured rate, and congestion control such as BBR delays packets with a timer.
    """

    def with_options(method: Callable[[socket.socket, Any], None]) -> Callable[[socket.socket, Any], None]:
        def call(sock: socket.socket, address: Any) -> None:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"reno")
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _BUFFER_BYTES)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES)
            method(sock, address)

        return call

    for name in ("bind", "connect"):  # an accepted socket inherits the options
        setattr(socket.socket, name, with_options(getattr(socket.socket, name)))


class Lockstep:
    """The scheduler, and the clock that all loops share."""

    def __init__(self) -> None:
        self.now = 0.0
        self.loops: list[Loop] = []
        self.turn_ended: SimpleQueue[BaseException | None] = SimpleQueue()

    def start(self, loop: Loop, main: Callable[[], Awaitable[None]]) -> None:
        """Run `main` in a new thread until it first sleeps."""
        self.loops.append(loop)
        threading.Thread(target=loop.run, args=(main,), daemon=True).start()
        self._wait_turn()

    def run_until_exit(self, last: Loop) -> None:
        """Schedule the loops until `last` returns. Raises the exception of any loop that fails."""
        while not last.has_exited:
            is_busy = False
            for loop in self.loops:
                if loop.deadline <= self.now or loop.has_input(0):
                    is_busy = True
                    loop.turns.put(None)
                    self._wait_turn()
                if loop.jobs and not loop.has_input(0):
                    is_busy = True
                    loop.jobs.popleft().put(None)
                    if not loop.has_input(_WAIT_SECONDS_MAX):  # the job's thread wakes the loop when it is done
                        raise TimeoutError("a blocking job did not finish")
            self.now += ROUND_SECONDS
            if not is_busy:
                self.now = max(self.now, min(loop.deadline for loop in self.loops))

    def _wait_turn(self) -> None:
        if error := self.turn_ended.get(timeout=_WAIT_SECONDS_MAX):
            raise error


class Loop(trio.abc.Clock):
    """One event loop. Trio asks its clock how long to sleep only when no task can run, which ends the turn."""

    def __init__(self, lockstep: Lockstep) -> None:
        self._lockstep = lockstep
        self.deadline = 0.0
        self.has_exited = False
        self.turns: SimpleQueue[None] = SimpleQueue()
        self.jobs: deque[SimpleQueue[None]] = deque()

    def run(self, main: Callable[[], Awaitable[None]]) -> None:
        try:
            trio.run(main, clock=self)
        except BaseException as error:  # noqa: BLE001 # the scheduler raises it
            self._lockstep.turn_ended.put(error)
        else:
            self.has_exited = True
            self._lockstep.turn_ended.put(None)

    def start_clock(self) -> None:
        self._epoll = GLOBAL_RUN_CONTEXT.runner.io_manager._epoll  # noqa: SLF001 # Trio has no public way to peek

    def current_time(self) -> float:
        return self._lockstep.now

    def deadline_to_sleep_time(self, deadline: float) -> float:
        self.deadline = deadline
        self._lockstep.turn_ended.put(None)
        self.turns.get()
        self.begin_turn()
        return 0

    def has_input(self, seconds_max: float) -> bool:
        return not self.has_exited and bool(select.select([self._epoll], [], [], seconds_max)[0])

    def held(self, job: Job) -> Job:
        """Wrap a job so that its thread waits for the scheduler."""
        release: SimpleQueue[None] = SimpleQueue()
        self.jobs.append(release)

        def run() -> None:
            release.get()
            with self.job_context():
                job()

        return run

    def begin_turn(self) -> None:
        """Called in the loop's thread."""

    def job_context(self) -> AbstractContextManager[None]:
        """Entered in a job's thread."""
        return nullcontext()
