"""Limits the connections of a listener without letting idle connections lock out new ones.

At the limit, a new connection replaces the one that has been idle for the longest time. Recording the time of every
request would slow all of them down, so idleness is detected only at the limit, by the second-chance algorithm: a
connection is closed if its request count has not changed since the last check, and moves to the back otherwise.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

import trio

from trioetcd.log import Logger, Throttle
from trioetcd.util.buffer_memory import BufferMemory

IDLE_SECONDS_MIN: Final = 0.25
"""Long enough for a new client to send its request, and well below the one second that a kubelet's probe waits."""

_CONNECTION_BYTES: Final = 24 << 10
_CONNECTIONS_MIN: Final = 1024  # whatever the memory limit
_CHECKS_MAX: Final = 256
_PAUSE_SECONDS: Final = 0.01
"""The pause after `_CHECKS_MAX` connections were found to be in use."""
_REPORTED_WAIT_SECONDS: Final = 1.0
_LOG_SECONDS: Final = 10.0


class Slot:
    """One connection's place under the limit. Its task runs inside `scope`, and then calls `ConnectionLimit.release`.

    Once the protocol is known, the task can replace the two callbacks.
    """

    __slots__ = ("activity", "checked_at", "close", "scope", "seen")

    def __init__(self) -> None:
        self.scope: Final = trio.CancelScope()
        self.activity: Callable[[], int | None] = lambda: 0
        """Returns None during a request, and otherwise a count that starts at 0 and grows with every request."""
        self.close: Callable[[], None] = self.scope.cancel
        self.seen: int | None = 0
        self.checked_at = trio.current_time()


class ConnectionLimit:
    """Hands out at most `connections_max` slots. Little memory lowers that. `listener` is for the log."""

    def __init__(
        self, connections_max: int, *, listener: str, log: Logger, buffers: BufferMemory | None = None
    ) -> None:
        self._buffers = buffers or BufferMemory()
        self._connections_max = connections_max
        self._log = log.bind(listener=listener)
        self._throttle = Throttle(interval_seconds=_LOG_SECONDS, clock=trio.current_time)
        self._released = trio.lowlevel.ParkingLot()
        self.slots: Final[OrderedDict[Slot, None]] = OrderedDict()  # in order of `checked_at`

    async def acquire(self, stream: trio.abc.AsyncResource) -> Slot:
        """Return a slot for an accepted connection, waiting if all are in use. Cancellation closes `stream`."""
        try:
            await self._make_room()
        except BaseException:
            await trio.aclose_forcefully(stream)
            raise
        slot = Slot()
        self.slots[slot] = None
        return slot

    def release(self, slot: Slot) -> None:
        del self.slots[slot]
        self._released.unpark()

    @property
    def _limit(self) -> int:
        """A connection counts less than a stream, so streams cannot take every slot, even after the limit fell."""
        allowed_bytes = max(self._buffers.kept_bytes_max, self._buffers.kept_bytes)
        return int(min(self._connections_max, max(allowed_bytes / _CONNECTION_BYTES, _CONNECTIONS_MIN)))

    async def _make_room(self) -> None:
        started_at = trio.current_time()
        while len(self.slots) >= self._limit:
            if (idle := self._find_idle()) is not None:
                self._warn("reached the connection limit; closing the connection that was idle the longest")
                idle.close()
            elif trio.current_time() - started_at >= _REPORTED_WAIT_SECONDS:
                self._warn("reached the connection limit; new connections wait, because none is idle")
            with trio.move_on_after(_PAUSE_SECONDS if idle is None else IDLE_SECONDS_MIN):
                await self._released.park()

    def _find_idle(self) -> Slot | None:
        now = trio.current_time()
        for _ in range(_CHECKS_MAX):
            slot = next(iter(self.slots))
            if now - slot.checked_at < IDLE_SECONDS_MIN:
                break
            self.slots.move_to_end(slot)
            previous, slot.seen, slot.checked_at = slot.seen, slot.activity(), now
            if previous is not None and previous == slot.seen:
                return slot
        return None

    def _warn(self, message: str) -> None:
        if (held_back := self._throttle.admit(message)) is not None:
            cause = {"cause": "the memory limit"} if self._limit < self._connections_max else {}
            limit = cause.get("cause", "the hard limit on open files (LimitNOFILE, or `ulimit -n` as root)")
            remedy = f"fix the clients that leak connections, or raise {limit}"
            self._log.warning(message, limit=self._limit, held_back=held_back, **cause, remedy=remedy)
