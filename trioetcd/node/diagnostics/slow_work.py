"""Logs slow WAL fsyncs and applies, and keeps a short history of them.

The history provides the latency breakdown of a slow request, so requests need no per-stage timers.
"""

import math
from array import array
from collections.abc import Callable, Sequence
from typing import Final

from trioetcd.log import Logger, Throttle
from trioetcd.node.diagnostics.subjects import subject_of
from trioetcd.storage.machine import Committed

_NOTED_SYNC_SECONDS: Final = 0.02
SLOW_SYNC_SECONDS: Final = 1.0
"""The threshold for logging a slow fsync, as in etcd. Shorter delays are recorded only to explain slow requests."""

LOG_INTERVAL_SECONDS: Final = 1.0
_REMEMBERED: Final = 256


class SlowWork:
    """Records recent slow operations. `clock` must be thread-safe."""

    def __init__(self, *, clock: Callable[[], float], log: Logger, apply_seconds: float) -> None:
        self._clock = clock
        self._log = log
        self._apply_seconds = apply_seconds
        self._throttle = Throttle(interval_seconds=LOG_INTERVAL_SECONDS, clock=clock)
        # A ring without objects of its own: those that a burst left behind would each keep an arena of memory in use.
        self._kinds = [""] * _REMEMBERED
        self._began, self._ended = array("d", [-math.inf]) * _REMEMBERED, array("d", [-math.inf]) * _REMEMBERED
        self._next = 0

    def note_sync(self, seconds: float) -> None:
        """Record the duration of a WAL fsync."""
        if seconds > _NOTED_SYNC_SECONDS:
            self._remember("log_sync", seconds)
        if seconds > SLOW_SYNC_SECONDS and (held_back := self._throttle.admit("sync")) is not None:
            self._log.warning(
                "slow fdatasync",
                took=f"{seconds:.3f}s",
                expected_duration=f"{SLOW_SYNC_SECONDS:g}s",
                held_back=held_back,
                remedy="use a faster disk, or a separate one for --wal-dir",
            )

    def note_apply(self, seconds: float, run: Sequence[Committed]) -> None:
        """Record and log a slow apply."""
        self._remember("apply", seconds)
        if (held_back := self._throttle.admit("apply")) is not None:
            requests = [request for one in run if one.proposal is not None for request in one.proposal.requests]
            self._log.warning(
                "apply request took too long",
                took=f"{seconds:.3f}s",
                expected_duration=f"{self._apply_seconds:g}s",
                requests=len(requests),
                first=subject_of(requests[0].op) if requests else None,
                held_back=held_back,
                remedy="split large transactions and deletions, or give the member more CPU",
            )

    def _remember(self, kind: str, seconds: float) -> None:
        now, slot = self._clock(), self._next
        self._kinds[slot], self._began[slot], self._ended[slot] = kind, now - seconds, now
        self._next = (slot + 1) % _REMEMBERED

    def within(self, seconds: float) -> dict[str, str]:
        """Break down the last `seconds` by kind of work. `elsewhere` covers peers, the client and queueing."""
        now = self._clock()
        found: dict[str, float] = {}
        for kind, began, ended in zip(self._kinds, self._began, self._ended, strict=True):
            overlap = ended - max(began, now - seconds)
            if overlap > 0:
                found[kind] = found.get(kind, 0.0) + overlap
        found["elsewhere"] = max(seconds - sum(found.values()), 0.0)
        return {kind: f"{spent:.3f}s" for kind, spent in found.items()}
