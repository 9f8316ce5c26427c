"""Limits the rate of client pings and pings idle clients (gRPC proposal A8)."""

from typing import Final, NamedTuple

_BURST: Final = 4
_GO_MIN_SECONDS: Final = 300.0


class Keepalive(NamedTuple):
    """The values of the `--grpc-keepalive-*` flags."""

    min_seconds: float = 5.0
    interval_seconds: float = 7200.0
    timeout_seconds: float = 20.0

    @classmethod
    def make(cls, *, min_seconds: float, interval_seconds: float, timeout_seconds: float) -> Keepalive:
        """Create settings from flag values. As in etcd, zero or less selects grpc-go's default."""
        keepalive = cls(min_seconds=min_seconds if min_seconds > 0 else _GO_MIN_SECONDS)
        if interval_seconds <= 0 or timeout_seconds <= 0:
            return keepalive
        return keepalive._replace(interval_seconds=max(interval_seconds, 1.0), timeout_seconds=timeout_seconds)


class PingGuard:
    """Limits the average rate of the pings received since the server last sent headers or data.

    The network can delay one ping more than the next, so a single short interval proves nothing. Unlike grpc-go, this
    also admits pings while no call is open. etcd admits them on a TLS port, and jetcd sends them by default.
    """

    def __init__(self, keepalive: Keepalive) -> None:
        self._min_seconds = keepalive.min_seconds
        self._due = float("-inf")  # when a client that pings at the limit would send its next ping

    def allows(self, now: float, number: int) -> bool:
        """Record a ping, and return False if there were too many. `number` counts pings since the last response."""
        self._due = (now if number == 1 else max(self._due, now)) + self._min_seconds
        return self._due - now <= _BURST * self._min_seconds


class SilenceWatch:
    """Decides when to ping an idle client and when to consider it disconnected."""

    def __init__(self, keepalive: Keepalive, now: float) -> None:
        self._keepalive = keepalive
        self._received = -1
        self._since = now
        self.is_pinged = False  # reset when data arrives

    @property
    def ping_at(self) -> float:
        """The time of the next ping if the client stays idle."""
        return self._since + self._keepalive.interval_seconds

    def should_ping(self, now: float, received: int) -> bool:
        """Return True if a ping is due. `received` is a counter that changes whenever data arrives."""
        if received != self._received:
            self._received, self._since, self.is_pinged = received, now, False
        if self.is_pinged or now < self.ping_at:
            return False
        self._since, self.is_pinged = now, True
        return True

    def is_gone(self, now: float) -> bool:
        """Return True if the ping has timed out."""
        return self.is_pinged and now - self._since >= self._keepalive.timeout_seconds
