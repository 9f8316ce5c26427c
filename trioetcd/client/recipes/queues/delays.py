"""The clock by which delayed items are judged: the wall clock, in Unix microseconds.

The items that are due form one range of keys, so consumers take them where they are, and nothing has to move them.
Under a `MockClock`, the clock is Trio's.
"""

import math
import time
from datetime import UTC, datetime, timedelta
from random import Random
from typing import Final

import trio

from trioetcd.client.recipes.layouts import Delay
from trioetcd.client.transport.stalls import has_mock_clock

SKIPPED_SECONDS: Final[dict[object, float]] = {}
"""The clock of each open `MemoryServer`, as an offset. Delays in this process follow the one that is furthest ahead."""
_SECONDS_MAX: Final = 9_000_000_000
_MICROSECONDS: Final = 1_000_000
_NAP_SECONDS: Final = (0.001, 1.0)


def now() -> int:
    return int(((trio.current_time() if has_mock_clock() else time.time()) + skipped_seconds()) * _MICROSECONDS)


def skipped_seconds() -> float:
    return max([0, *SKIPPED_SECONDS.values()])


def _lead() -> int:
    """Return how far `now` is ahead of the program's `time.time`. That is 0 except in tests."""
    seconds = skipped_seconds() + (trio.current_time() - time.time() if has_mock_clock() else 0)
    return math.ceil(seconds * 1000) * 1000  # coarse, because each reading moves a virtual wall clock


def seconds_of(delay: float | timedelta) -> float:
    seconds = delay.total_seconds() if isinstance(delay, timedelta) else delay
    if not seconds <= _SECONDS_MAX:
        raise ValueError(f"a delay must be at most {_SECONDS_MAX:,} seconds, not {delay!r}")
    return max(seconds, 0)


def due_after(seconds: float) -> int:
    return now() + (math.ceil(seconds * _MICROSECONDS) + 1 if seconds else 0)  # `now` rounds down


def due_for(delay: float | timedelta, at: datetime | None) -> int | None:
    """Return when an item with these arguments of `Queue.put` is due, or None if it need not wait."""
    if at is None:
        return due_after(seconds) if (seconds := seconds_of(delay)) else None
    if delay:
        raise ValueError("pass either delay or at")
    if not isinstance(at, datetime) or at.utcoffset() is None:
        raise ValueError(f"at must be a datetime with a time zone, such as datetime.now(UTC), not {at!r}")
    due = round(at.timestamp() * _MICROSECONDS) + _lead()
    return due if seconds_of((due - now()) / _MICROSECONDS) else None


def new_delay(due: int, attempts: int, number: int, source: Random) -> Delay:
    """Return a new ID. Items that are due together are ordered by their producers' clocks, and then by `number`."""
    return Delay(due, b"%014x%04x%010x" % (now(), number % 16**4, source.getrandbits(40)), attempts)


def as_datetime(due: int) -> datetime:
    return datetime.fromtimestamp(0, UTC) + timedelta(microseconds=due - _lead())


def nap_seconds(due: float) -> float:
    """Return how long to sleep before checking `due` again, because a step of the clock or a suspend wakes nobody."""
    seconds = max((due - now()) / _MICROSECONDS, _NAP_SECONDS[0])
    return seconds if has_mock_clock() or due == math.inf else min(seconds, _NAP_SECONDS[1])
