"""Runs production members one event loop iteration at a time, and counts their work.

Sockets, epoll and files are real. The members run in Trio's guest mode, so the test's clients run between two
iterations, as if they were infinitely fast. Time is virtual and blocking jobs run inline, so the machine's load
changes nothing. The members of a cluster share the loop, and their work is added up.
"""

import cProfile
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from random import Random
from typing import Final

import outcome
import trio
import trio.testing

from bench.work.report import flags_of
from tests.harness.servers import Server
from trioetcd.config.build import member_config
from trioetcd.config.sources import look_up
from trioetcd.log import null_logger
from trioetcd.nursery_server import run_member
from trioetcd.production.environment import production_environment

ITERATION_SECONDS: Final = 0.001
_FSYNC_SECONDS: Final = 0.001
_JOB_SECONDS: Final = 0.02
"""Longer than the rest of a login, so that password checks queue up as they do in production."""
_VIRTUAL_SECONDS_MAX: Final = 120


async def _run_inline(seconds: float, job: Callable[[], None]) -> None:
    await trio.sleep(seconds)
    job()


class SteppedMembers:
    def __init__(self, servers: Sequence[Server]) -> None:
        self._servers = servers
        self._clock = trio.testing.MockClock()
        self._iterations: deque[Callable[[], object]] = deque()
        self._scope = trio.CancelScope()
        self._started = 0
        self._has_exited = False
        self._profile: cProfile.Profile | None = None

    @contextmanager
    def running(self) -> Iterator[None]:
        trio.lowlevel.start_guest_run(
            self._run,
            run_sync_soon_threadsafe=self._iterations.append,
            done_callback=self._exit,
            host_uses_signal_set_wakeup_fd=True,
            clock=self._clock,
        )
        try:
            while self._started < len(self._servers):
                self.step()
            yield
        finally:
            self._scope.cancel()
            while not self._has_exited:
                self._iterate()

    def _exit(self, result: outcome.Outcome[None]) -> None:
        self._has_exited = True
        result.unwrap()

    async def _run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keep_awake)
            with self._scope:
                async with trio.open_nursery() as members:
                    for server in self._servers:
                        members.start_soon(self._serve, server)
            nursery.cancel_scope.cancel()

    async def _keep_awake(self) -> None:
        """A guest loop that has nothing to run would wait for input in another thread."""
        while True:
            await trio.lowlevel.checkpoint()

    async def _serve(self, server: Server) -> None:
        config, epoch = member_config(look_up(flags_of(server.command), {})), int(time.time())
        environment = replace(
            production_environment(config, log=null_logger()),
            random=Random(config.name),
            wall_seconds=lambda: epoch + self._clock.current_time(),
            stopwatch=self._clock.current_time,
            run_blocking=partial(_run_inline, _JOB_SECONDS),
            run_probe=partial(_run_inline, _JOB_SECONDS),
            open_wal_thread=lambda: nullcontext(partial(_run_inline, _FSYNC_SECONDS)),
            is_processor_scarce=lambda: True,  # no busy polling
            contains_defects=False,
        )
        await run_member(config, environment=environment, stop=trio.Event(), task_status=self)

    def started(self, _view: object) -> None:
        self._started += 1

    def step(self) -> None:
        """Run one iteration."""
        assert self._clock.current_time() < _VIRTUAL_SECONDS_MAX, "the test is stuck"
        with self._profile or nullcontext():
            self._iterate()

    def _iterate(self) -> None:
        self._clock.jump(ITERATION_SECONDS)
        self._iterations.popleft()()

    @contextmanager
    def counting(self) -> Iterator[Counter[str]]:
        """Count the members' calls of Python and C functions, by name. The counter is filled when the block ends."""
        calls = Counter[str]()
        self._profile = profile = cProfile.Profile(subcalls=False)
        try:
            yield calls
        finally:
            self._profile = None
        for entry in profile.getstats():
            calls[entry.code if isinstance(entry.code, str) else entry.code.co_qualname] += entry.callcount
