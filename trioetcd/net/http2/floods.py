"""Limits on frames that carry no request data.

Real clients send such frames in proportion to their traffic: a reset for every canceled call, window updates for the
data they receive, a priority for every request. Every frame of headers or data therefore earns the client an allowance,
and only frames beyond the allowance are rate-limited. A client cannot reach the limit just by being fast.
"""

from collections.abc import Callable
from typing import Final

from trioetcd.net.http2.frames import ConnectionFault, ErrorCode

_ALLOWANCE_PER_FRAME: Final = 8
_BURST: Final = 1000
_PER_SECOND: Final = 100


class FloodGuard:
    """Counts one client's overhead frames, and raises `ConnectionFault` when there are too many."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._allowance_used = 0
        self._tokens = float(_BURST)
        self._refilled_at = clock()
        self._expected_pings = 0
        self._unexpected_pings = 0

    def count_overhead(self, useful_frames: int) -> None:
        """Count a frame. `useful_frames` is the total of header and data frames exchanged so far."""
        if self._allowance_used < _ALLOWANCE_PER_FRAME * useful_frames:
            self._allowance_used += 1
        else:
            self.count_rate_limited()

    def count_rate_limited(self) -> None:
        """Count a frame that the allowance does not cover."""
        now = self._clock()
        self._tokens = min(_BURST, self._tokens + (now - self._refilled_at) * _PER_SECOND) - 1
        self._refilled_at = now
        if self._tokens < 0:
            raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, "too many frames without request data")

    def count_ping(self, sent_frames: int) -> int:
        """Count a PING, and return the number of consecutive unexpected PINGs.

        One PING per frame sent is expected: gRPC clients use them to estimate the bandwidth-delay product.
        """
        if self._expected_pings < sent_frames:
            self._expected_pings += 1
            self._unexpected_pings = 0
        else:
            self._unexpected_pings += 1
        return self._unexpected_pings
