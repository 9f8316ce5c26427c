"""Network timeouts between members. They grow with the election timeout, which operators raise on slow networks."""

from typing import Final, NamedTuple

from trioetcd.config import MemberConfig

HEARTBEAT_SECONDS: Final = 5 / 3
"""The interval of empty frames on a stream. It is fixed, because the reader may have a shorter election timeout."""


class PeerTimeouts(NamedTuple):
    """Timeouts in seconds. An election timeout below the default does not shorten them."""

    election_seconds: float = 1.0

    @classmethod
    def of(cls, config: MemberConfig) -> PeerTimeouts:
        return cls(config.election_timeout_ms / 1000)

    @property
    def dial_seconds(self) -> float:
        """For each step of connecting. etcd also allows one second plus an election timeout."""
        return 1 + max(self.election_seconds, 1)

    @property
    def io_seconds(self) -> float:
        """For each read and write. By default this is etcd's fixed 5 s, or three stream heartbeats."""
        return 1 + 2 * self.dial_seconds

    @property
    def response_seconds(self) -> float:
        """For a response that the peer has to compute, or to get a quorum for."""
        return 2 * self.io_seconds


DEFAULT_TIMEOUTS: Final = PeerTimeouts()
