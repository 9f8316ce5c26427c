"""Tracks whether an endpoint is serving the client, and logs each change."""

import math
from typing import Final

import trio

from trioetcd.client.log import LOGGER

_SUSPECT_SECONDS: Final = 30.0
STALL_SECONDS: Final = 1.0
_WASTED_SECONDS_MAX: Final = 0.04
"""The waits of cancelled calls add up, so that no deadline is too short to leave a frozen member."""


class Contact:
    """The state of one endpoint. Other threads may read `seconds_since` and call `describe`."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._now = trio.lowlevel.current_clock().current_time
        self._is_serving: bool | None = None  # unknown until the first request
        self._at = -math.inf
        self._failed_at = -math.inf
        self._error = ""  # the latest one
        self._wasted_seconds = 0.0  # by the calls that were cancelled since the last response
        self._abandoned_at = -math.inf
        self.needs_trial = False
        """True after a failure that another connection may avoid, until the next response or trial."""

    @property
    def seconds_since(self) -> float:
        """The time since the endpoint was last known to be serving."""
        at = self._at
        return self._now() - at

    @property
    def is_suspect(self) -> bool:
        """True if the endpoint has recently failed or stalled, and has not responded since."""
        return self._now() - self._failed_at < _SUSPECT_SECONDS

    @property
    def has_failed(self) -> bool:
        """True from an error until the next response."""
        return self._is_serving is False

    def describe(self) -> str:
        """Return the endpoint's URL with its last error, or with the time of its last response."""
        if self.has_failed:
            return f"{self._url}: {self._error}"
        if self._is_serving is None:
            return f"{self._url}: no response yet"
        return f"{self._url}: last responded {self.seconds_since:.1f} s ago"

    def served(self) -> None:
        """Record a response."""
        self._at, self._failed_at, self._wasted_seconds = self._now(), -math.inf, 0.0
        self.needs_trial = False
        if not self._is_serving:
            LOGGER.info("connected to %s" if self._is_serving is None else "%s is available again", self._url)
            self._is_serving = True

    def heard(self) -> None:
        """Record a sign of life. A member without a leader also answers pings, so this does not end a failure."""
        if self._is_serving:
            self._at = self._now()

    def abandoned(self, seconds: float) -> bool:
        """Record that a caller gave up after waiting this long. Return True if the endpoint may be frozen."""
        now = self._now()
        self._wasted_seconds += min(seconds, now - self._abandoned_at)  # concurrent waits count once
        self._abandoned_at = now
        wasted_seconds = max(seconds, self._wasted_seconds)
        if wasted_seconds >= STALL_SECONDS:
            self._failed_at, self.needs_trial = now, True
        return wasted_seconds >= _WASTED_SECONDS_MAX

    def failed(self, reason: str, *, needs_trial: bool) -> None:
        self.needs_trial |= needs_trial
        self._failed_at, self._error = self._now(), reason
        if not self.has_failed:
            LOGGER.warning("%s is unavailable: %r", self._url, reason)  # quoted, because a server wrote parts of it
            self._is_serving = False
