"""A simulated member whose disk and threads have realistic timing."""

from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Any, ClassVar, NamedTuple
from weakref import WeakSet

import trio

from trioetcd.api.services import Rpc
from trioetcd.frontend.unary_calls import UnaryRpc
from trioetcd.node.environment import Environment
from trioetcd.node.monitoring.member_view import MemberView
from trioetcd.testing.disk import CrashMode
from trioetcd.testing.member import MemoryMember

_SIGNING_KEY = bytes(range(32))


class Jitter(NamedTuple):
    """Occasional long delays: a `share` of all operations take up to `seconds` longer."""

    share: float = 0.0
    seconds: float = 0.0

    def draw(self, random: Random) -> float:
        return self.seconds * random.random() if self.share and random.random() < self.share else 0.0


class ThreadedMember(MemoryMember):
    """A member whose blocking work takes effect some time before the event loop learns of it, as in a real thread."""

    _engine_free: trio.Event | None = None  # while stalled
    _wal_free_at = 0.0
    late_messages = 0  # delivered by the `Garbler`, which ignores partitions
    _busy_until = 0.0  # the end of the disk operations that have started
    listening: ClassVar[WeakSet[MemberView]] = WeakSet()  # the runs that have started their client listeners
    wal_jitter = thread_jitter = Jitter()
    on_operation: Callable[[ThreadedMember, str], None] | None = None  # called before each disk operation

    def _environment(self) -> Environment:
        return replace(
            super()._environment(),
            read_file=lambda _: _SIGNING_KEY,
            identify=lambda path: self.filesystem.identify(path),  # noqa: PLW0108 # `disk_errors.py` patches it later
            free_bytes=lambda path: self.filesystem.free_bytes(path),  # noqa: PLW0108 # likewise
        )

    async def _live(self, run: Any, *, task_status: trio.TaskStatus[None]) -> None:
        self.calls: dict[Any, None] = {}  # the direct calls in progress
        self._rpcs: dict[Rpc, UnaryRpc] = {}
        try:
            await super()._live(run, task_status=task_status)
        finally:
            self._disconnect()

    def _disconnect(self) -> None:
        for call in self.calls:
            call.disconnect()

    @property
    def serves_peers(self) -> bool:
        return self.is_running and self.parts.driver._transport._nursery is not None

    @property
    def has_failed(self) -> bool:
        """Whether the member only hands over leadership after a storage failure. Its state may be inconsistent."""
        return self.parts.driver._transport._handler._supervisor.failure is not None

    @property
    def serves_clients(self) -> bool:
        """Whether the member would accept a client's connection and read its requests."""
        return self.serves_peers and not self.is_exiting and self.view in self.listening

    def unary_rpc(self, rpc: Rpc) -> UnaryRpc:
        if rpc not in self._rpcs:
            self._rpcs[rpc] = UnaryRpc(rpc=rpc, services=self.services, calls=self.view.rpc_calls(rpc))
        return self._rpcs[rpc]

    def _operation(self, what: str) -> None:
        super()._operation(what)
        if self.on_operation is not None:
            self.on_operation(self, what)

    def stall_engine(self) -> None:
        """Block engine writes and other work in threads, but not the WAL, until `release_disk`."""
        if self._engine_free is None:
            self._engine_free = trio.Event()

    def stall_wal(self, seconds: float) -> None:
        """Make the WAL writes that start within `seconds` wait until then. Other work in threads continues."""
        self._wal_free_at = max(self._wal_free_at, trio.current_time() + seconds)

    def release_disk(self) -> None:
        super().release_disk()
        if self._engine_free is not None:
            self._engine_free.set()
            self._engine_free = None

    def power_off(self, mode: CrashMode = CrashMode.DROP) -> None:
        super().power_off(mode)
        self._disconnect()
        self.release_disk()

    @property
    def is_exiting(self) -> bool:
        """Whether background tasks may have ended. A member waits a while for lock calls to clean up."""
        run = self._running
        return run.scope.cancel_called or run.stop.is_set() or self.may_fail or self.parts.membership.removed.is_set()

    def is_slower_than(self, seconds: float) -> bool:
        """Return whether a disk operation may take longer. One that started during a fault can outlast the fault."""
        is_stalled = self._engine_free is not None or not self._disk_free.is_set()
        is_busy = self._busy_until > trio.current_time() + seconds or self.wal_jitter.share or self.thread_jitter.share
        return is_stalled or is_busy or self.disk_seconds + self.thread_seconds > seconds

    async def _wait_for_disk(self, seconds: float) -> None:
        seconds += self._extra_seconds
        self._busy_until = max(self._busy_until, trio.current_time() + seconds)
        await super()._wait_for_disk(seconds)

    async def _run_blocking(self, work: Callable[[], None]) -> None:
        def announced() -> None:
            self._operation("blocking work")  # makes engine writes crash points too
            work()

        if self._engine_free is not None:
            with trio.CancelScope(shield=True):
                await self._engine_free.wait()
        self._extra_seconds = self.thread_jitter.draw(self._random)
        await super()._run_blocking(announced)
        await self._return_late()

    async def _run_in_wal_thread(self, work: Callable[[], None]) -> None:
        self._extra_seconds = self.wal_jitter.draw(self._random) + max(0, self._wal_free_at - trio.current_time())
        await super()._run_in_wal_thread(work)
        await self._return_late()

    async def _return_late(self) -> None:
        if self._random.random() < 0.3:
            with trio.CancelScope(shield=True):
                await trio.sleep(self.disk_seconds / 2)
