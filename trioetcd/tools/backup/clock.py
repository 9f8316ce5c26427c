"""A wall clock that detects steps, so that a briefly wrong host clock does not mislabel a backup."""

from collections.abc import Callable
from typing import Final

import trio

from trioetcd.log import Logger

_TOLERANCE_SECONDS: Final = 0.5
_SETTLE_SECONDS: Final = 60.0


class SteadyClock:
    """Compares the wall clock with the monotonic clock, and accepts a step only after it has lasted for a minute.

    Until then either clock may be right: the wall clock may be in error, or the host may have been suspended.
    """

    def __init__(self, wall_seconds: Callable[[], float], log: Logger) -> None:
        self._wall_seconds = wall_seconds
        self._log = log
        self._offset_seconds = wall_seconds() - trio.current_time()
        self._step: tuple[float, float] | None = None  # the new offset, and when it was first seen

    @property
    def is_settled(self) -> bool:
        self.seconds()
        return self._step is None

    def seconds(self) -> float:
        """Return the Unix time, ignoring a step that has not been accepted."""
        wall, now = self._wall_seconds(), trio.current_time()
        offset = wall - now
        if abs(offset - self._offset_seconds) > _TOLERANCE_SECONDS:
            if self._step is None or abs(offset - self._step[0]) > _TOLERANCE_SECONDS:
                self._log.warning("the system clock jumped", seconds=round(offset - self._offset_seconds, 3))
                self._step = (offset, now)
            if now - self._step[1] < _SETTLE_SECONDS:
                return now + self._offset_seconds
        self._offset_seconds, self._step = offset, None
        return wall
