"""Sizes a receive window to its link.

A window limits the data per round trip, so a distant sender needs a large one. A large fixed window would harm a narrow
link: whatever it admits queues up ahead of all other calls, including lease renewals, and cannot be canceled. It would
also fill the memory of a slow reader.

A window is therefore twice the data that is consumed per round trip, from `WINDOW_BYTES_MIN` to `WINDOW_BYTES_MAX`. It
doubles while it is the limit, stops growing when the link or the reader is, and falls back when either slows down.
HTTP/2 cannot revoke a connection's credit, so a window falls back by withholding new credit until the excess is used.

grpc-go measures its link with PINGs. We time the exchange of SETTINGS instead, because etcd disconnects a client that
pings too often, and because a later measurement would include the queue that the window itself has caused.
"""

import math
from collections.abc import Callable
from typing import Final

WINDOW_BYTES_MIN: Final = 1 << 20
WINDOW_BYTES_MAX: Final = 16 << 20
STEP_BYTES: Final = WINDOW_BYTES_MIN // 2
"""Consumed data is counted in exact steps. If one step took a few bytes more, the rest of the window could not complete
another, and the sender would get only half a window per round trip."""

_ROUND_TRIP_SECONDS_MAX: Final = 0.4
"""A longer measurement probably includes a pause. With this limit, no window grows below 10 Mbit/s."""
_SAMPLE_ROUND_TRIPS_MAX: Final = 4


class RoundTrip:
    """The time from our SETTINGS to their acknowledgment. `seconds` is None until then."""

    __slots__ = ("_began_at", "clock", "seconds")

    def __init__(self, clock: Callable[[], float]) -> None:
        self.clock = clock
        self.seconds: float | None = None
        self._began_at = clock()

    def finish(self) -> None:
        if self.seconds is None:
            self.seconds = min(self.clock() - self._began_at, _ROUND_TRIP_SECONDS_MAX)


class ReceiveWindow:
    """Decides how much credit a sender gets for the data that has been consumed."""

    __slots__ = ("_round_trip", "_sample_began_at", "_sample_bytes", "_size", "granted_bytes")

    def __init__(self, round_trip: RoundTrip) -> None:
        self._round_trip = round_trip
        self._size = WINDOW_BYTES_MIN
        self.granted_bytes = WINDOW_BYTES_MIN  # not yet consumed; exceeds `_size` while the window falls back
        self._sample_began_at = -math.inf
        self._sample_bytes = 0

    def consume(self, steps: int, *, may_grow: bool = True) -> int:
        """Count `steps` times `STEP_BYTES`, and return the increment for a WINDOW_UPDATE, or 0 if none is due."""
        if may_grow and (round_trip_seconds := self._round_trip.seconds):
            self._resize(steps * STEP_BYTES, round_trip_seconds)
        remaining = self.granted_bytes - steps * STEP_BYTES
        self.granted_bytes = max(remaining, self._size)
        return self.granted_bytes - remaining

    def _resize(self, consumed_bytes: int, round_trip_seconds: float) -> None:
        # A sample covers a whole window, because less may have piled up during a pause and then arrive in no time.
        # A slow sample ends early, or a link that has slowed down would be granted the large window once more.
        now = self._round_trip.clock()
        round_trips = (now - self._sample_began_at) / round_trip_seconds
        self._sample_bytes += consumed_bytes
        if self._sample_bytes >= self._size or round_trips >= _SAMPLE_ROUND_TRIPS_MAX:
            wanted = round(2 * self._sample_bytes / max(round_trips, 1) / STEP_BYTES) * STEP_BYTES
            self._size = min(max(wanted, WINDOW_BYTES_MIN), WINDOW_BYTES_MAX)
            self._sample_began_at, self._sample_bytes = now, 0
