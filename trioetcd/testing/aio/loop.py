"""An asyncio event loop on virtual time. Where a real loop would wait for I/O, this one runs a Trio `Guest`.

    asyncio                               Trio
    runs its ready callbacks
    select(timeout)  ------------------>  steps its tasks, and jumps the clock whenever all of them wait
                     <------------------  until a task schedules an asyncio callback, or `timeout` has passed

Both share one thread and one clock, so a seed decides the order of all events. Running asyncio inside a Trio task would
confuse sniffio, and a second thread would need a hand-off for every step.

Whatever depends on real time either takes place while the simulation stands still, or is refused:

    run_in_executor, asyncio.to_thread    the call completes first, and then counts as at most a millisecond
    blocking calls, signal handlers       run as usual
    the loop's sockets and subprocesses   refused
    any other thread that calls the loop  refused

A refusal is also recorded in `failure`, because a program's retry loop would otherwise hide it.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import math
import selectors
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from random import Random
from typing import Any, Final, NoReturn, Self

from trioetcd.client.log import THREAD
from trioetcd.testing.aio.guest import Guest

_FREE_PASSES: Final = 1000
_PASS_SECONDS: Final = 0.0001
"""What further passes of a busy loop cost. Otherwise polling would stop the clock, as anyio's cancellation does."""
_RESOLUTION_SECONDS: Final = 1e-6
"""How early asyncio may fire a timer. It would use the real clock's resolution, which is 16 ms on Windows, and on Linux
so small that rounding loses it after 194 virtual days. A timer would then fire only once it is overdue."""
_THREAD_SECONDS: Final = 0.001
"""The longest that a call in a thread takes on virtual time."""
_THREAD_REAL_SECONDS_MAX: Final = 10.0

_REAL_IO: Final = {
    "sockets": (
        *("create_connection", "create_server", "create_datagram_endpoint", "connect_accepted_socket"),
        *("create_unix_connection", "create_unix_server", "sock_accept", "sock_connect", "sock_recv", "sock_recv_into"),
        *("sock_recvfrom", "sock_recvfrom_into", "sock_sendall", "sock_sendfile", "sock_sendto"),
    ),
    "name lookups": ("getaddrinfo", "getnameinfo"),
    "pipes or file descriptors": ("add_reader", "add_writer", "connect_read_pipe", "connect_write_pipe"),
    "subprocesses": ("subprocess_exec", "subprocess_shell"),
}


class _Selector(selectors.DefaultSelector):
    """Its only file is the loop's own socket pair, which reports signals."""

    def __init__(self, guest: Guest) -> None:
        super().__init__()
        self.is_woken = False
        self._guest = guest
        self._passes = 0  # since the clock last moved

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        events, began = super().select(0), self._guest.clock.current_time()
        self._guest.wait(0 if events else math.inf if timeout is None else timeout, lambda: self.is_woken)
        self._passes = self._passes + 1 if self._guest.clock.current_time() == began else 0
        if self._passes > _FREE_PASSES:
            self._guest.wait(_PASS_SECONDS)
        self.is_woken = False
        return events


class _SeededHash:
    """asyncio keeps tasks in sets, so a `TaskGroup` would cancel them in the order of their memory addresses."""

    def __init__(self, *args: Any, loop: VirtualLoop, **options: Any) -> None:
        self._hash = loop.random.getrandbits(60)
        super().__init__(*args, loop=loop, **options)  # type: ignore[call-arg] # a mixin

    def __hash__(self) -> int:
        return self._hash


class Future(_SeededHash, asyncio.Future[Any]):
    pass


class Task(_SeededHash, asyncio.Task[Any]):
    pass


class VirtualLoop(asyncio.SelectorEventLoop):
    """Use it inside `running`.

    Attributes:
        failure: the first error of the simulation itself, such as a refusal, which the program may have caught.
        failed: done soon after `failure` has been set.
        tasks: the tasks that still exist, including finished ones.
        on_error: receives the errors that asyncio logs, unless the program has its own exception handler.
    """

    def __init__(self, seed: int) -> None:
        self.guest = Guest()
        self.random = Random(f"{seed} asyncio")  # noqa: S311 # reproducible by design
        self.failure: BaseException | None = None
        self.tasks: weakref.WeakSet[Task] = weakref.WeakSet()
        self.on_error: Callable[[dict[str, Any]], None] = lambda _: None
        self._waiter = _Selector(self.guest)
        self._owner = threading.get_ident()
        self._known_threads = weakref.WeakSet(threading.enumerate())
        self._is_in_executor = False
        self._executor: concurrent.futures.Executor | None = None
        self._ties: dict[float, float] = {}
        self._ties_at = 0.0
        super().__init__(self._waiter)
        self._clock_resolution = _RESOLUTION_SECONDS  # undocumented, but harmless if asyncio stops reading it
        self.set_task_factory(self._make_task)
        self.failed = self.create_future()
        for kind, names in _REAL_IO.items():
            vars(self).update({name: partial(self._refuse_io, kind, name) for name in names})

    @contextmanager
    def running(self) -> Iterator[Self]:
        """Run the guest during the block, and then close the loop. That resets the signals that the program handled."""
        with self.guest.deferring_signals(self.fail), closing(self), self.guest.running():
            yield self

    def time(self) -> float:
        return self.guest.clock.current_time()

    def create_future(self) -> asyncio.Future[Any]:
        return Future(loop=self)

    def _make_task(self, _loop: object, coroutine: Any, **options: Any) -> Task:
        self.tasks.add(task := Task(coroutine, loop=self, **options))
        return task

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Any = None) -> asyncio.Handle:  # type: ignore[override]
        self._waiter.is_woken = True
        return super().call_soon(callback, *args, context=context)

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *args: Any, context: Any = None
    ) -> asyncio.TimerHandle:
        """Equal sleeps end in the order in which they began, as on a real clock. asyncio's heap would mix them."""
        if self._ties_at != self.time():
            self._ties, self._ties_at = {}, self.time()
        self._ties[when] = math.nextafter(self._ties[when], math.inf) if when in self._ties else when
        return super().call_at(self._ties[when], callback, *args, context=context)

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        self.on_error(context)
        super().default_exception_handler(context)

    # -- threads

    @property
    def is_own_thread(self) -> bool:
        return threading.get_ident() == self._owner

    def foreign_threads(self) -> list[threading.Thread]:
        """Return the running threads that have started since the loop was created, other than by an executor."""
        return [one for one in threading.enumerate() if one not in self._known_threads]

    def call_soon_threadsafe(self, callback: Callable[..., object], *args: Any, context: Any = None) -> asyncio.Handle:  # type: ignore[override]
        if self.is_own_thread:
            return self.call_soon(callback, *args, context=context)
        if not self._is_in_executor:
            problem = f"the thread {threading.current_thread().name!r} called the event loop"
            hint = "virtual time only waits for asyncio.to_thread and run_in_executor; use those, or etcd_cluster"
            if THREAD.runs_client:
                hint = "that client was opened on another event loop; open it in the test itself, or use etcd_cluster"
            self.fail(RuntimeError(f"{problem}, but {hint}"))
        handle = super().call_soon_threadsafe(callback, *args, context=context)
        self._waiter.is_woken = True
        return handle

    def set_default_executor(self, executor: concurrent.futures.Executor) -> None:
        self._executor = executor

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:  # type: ignore[override]
        """Stop the simulation until the function has returned, and deliver its outcome a moment later."""
        executor, self._is_in_executor = executor or self._executor, True
        earlier_threads = set(threading.enumerate())
        try:
            job = _in_daemon_thread(partial(func, *args)) if executor is None else executor.submit(func, *args)
            concurrent.futures.wait([job], _THREAD_REAL_SECONDS_MAX)
        finally:
            self._is_in_executor = False
            self._known_threads.update(set(threading.enumerate()) - earlier_threads)
        if not job.done():
            self.refuse(
                f"a call in a thread has not returned after {_THREAD_REAL_SECONDS_MAX:g} real seconds; virtual time "
                "stands still during it, so it must not wait for the event loop or for another such call"
            )
        late: concurrent.futures.Future[Any] = concurrent.futures.Future()

        def deliver() -> None:
            if not late.set_running_or_notify_cancel():
                return
            if (error := job.exception()) is None:
                late.set_result(job.result())
            else:
                late.set_exception(error)

        self.call_later(self.random.uniform(0, _THREAD_SECONDS), deliver)
        return asyncio.wrap_future(late, loop=self)

    def close(self) -> None:
        super().close()
        if self._executor is not None:
            self._executor.shutdown(wait=False)

    # -- refusals

    def fail(self, error: BaseException) -> None:
        """Record the first failure. Any thread may call this, and so may a signal handler."""
        if self.failure is None and not self.is_closed():
            self.failure = error
            super().call_soon_threadsafe(self._report_failure)
            self._waiter.is_woken = True

    def _report_failure(self) -> None:
        if not self.failed.done():  # two threads may have failed at once
            self.failed.set_result(None)

    def refuse(self, problem: str) -> NoReturn:
        self.fail(error := RuntimeError(problem))
        raise error

    def _refuse_io(self, kind: str, name: str, /, *args: object, **options: object) -> NoReturn:
        given = (*args, options.get("host"), options.get("port"))
        shown = ", ".join(repr(one) for one in given if isinstance(one, str | int | tuple)) or "..."
        self.refuse(
            f"the program called loop.{name}({shown}), but virtual time has no {kind}; "
            "replace that part with a fake, or use etcd_cluster"
        )


def _in_daemon_thread(function: Callable[[], object]) -> concurrent.futures.Future[Any]:
    """A pool's thread that is stuck would keep pytest from exiting."""
    job: concurrent.futures.Future[Any] = concurrent.futures.Future()

    def run() -> None:
        try:
            job.set_result(function())
        except BaseException as error:  # noqa: BLE001 # raised in the caller's task
            job.set_exception(error)

    threading.Thread(target=run, name="trioetcd executor", daemon=True).start()
    return job
