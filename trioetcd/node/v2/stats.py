"""The v2 API's self, leader and store statistics."""

from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from math import sqrt
from typing import Final, NamedTuple

from trioetcd.node.leadership import Leadership
from trioetcd.raft import StateType
from trioetcd.storage.machine import StateMachine

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_STATES: Final = {StateType.LEADER: "StateLeader", StateType.FOLLOWER: "StateFollower"}
_COUNTED: Final = ("gets", "sets", "delete", "update", "create", "compareAndSwap", "compareAndDelete")


class FollowerStats(NamedTuple):
    """Traffic totals for one peer since startup."""

    round_trips: int
    sum_seconds: float
    sum_of_squares: float
    last_seconds: float
    least_seconds: float
    most_seconds: float
    sent_appends: int
    received_appends: int
    failures: int


class V2Stats:
    """Computes v2 statistics on demand."""

    def __init__(
        self,
        *,
        name: str,
        machine: StateMachine,
        leadership: Leadership,
        followers: Callable[[], Mapping[int, FollowerStats]],
        clock: Callable[[], float],
        wall_seconds: Callable[[], float],
    ) -> None:
        self._name = name
        self._machine = machine
        self._leadership = leadership
        self._followers = followers
        self._clock = clock
        self._wall_seconds = wall_seconds
        self._started = clock()

    def own(self) -> Mapping[str, object]:
        """Return this member's statistics and its view of the leader."""
        leadership = self._leadership
        elected_at = leadership.elected_at if leadership.has_leader else None
        uptime = 0.0 if elected_at is None else self._clock() - elected_at
        return {
            "name": self._name,
            "id": f"{leadership.member_id:x}",
            "state": _STATES.get(leadership.state, "StateCandidate"),
            "startTime": self._time_of(self._started),
            "leaderInfo": {
                "leader": f"{leadership.lead:x}" if leadership.has_leader else "",
                "uptime": _duration(uptime),
                "startTime": self._time_of(self._started if elected_at is None else elected_at),
            },
            "recvAppendRequestCnt": sum(peer.received_appends for peer in self._followers().values()),
            "sendAppendRequestCnt": sum(peer.sent_appends for peer in self._followers().values()),
        }

    def leader(self) -> Mapping[str, object] | None:
        """Return follower latencies (in milliseconds) and append counts, or None unless this member is the leader."""
        leadership = self._leadership
        if not leadership.is_leader:
            return None
        return {
            "leader": f"{leadership.member_id:x}",
            "followers": {f"{member:x}": _follower(peer) for member, peer in self._followers().items()},
        }

    def store(self) -> Mapping[str, int]:
        """Return counts of successful and failed key operations since startup."""
        store = self._machine.v2
        counts = {f"{name}{end}": store.counts[f"{name}{end}"] for name in _COUNTED for end in ("Success", "Fail")}
        return {**counts, "expireCount": store.counts["expireCount"], "watchers": store.watchers}

    def _time_of(self, moment: float) -> str:
        seconds = self._wall_seconds() - self._clock() + moment
        return (_EPOCH + timedelta(seconds=seconds)).isoformat().replace("+00:00", "Z")


def _follower(peer: FollowerStats) -> Mapping[str, object]:
    count = max(1, peer.round_trips)
    average = peer.sum_seconds / count
    latency = {
        "current": peer.last_seconds,
        "average": average,
        "standardDeviation": sqrt(max(0.0, peer.sum_of_squares / count - average**2)),
        "minimum": peer.least_seconds if peer.round_trips else 0.0,
        "maximum": peer.most_seconds,
    }
    return {
        "latency": {name: seconds * 1000 for name, seconds in latency.items()},
        "counts": {"fail": peer.failures, "success": peer.sent_appends},
    }


def _duration(seconds: float) -> str:
    """Format a duration in Go's style, such as `1h2m3.5s`."""
    minutes, rest = divmod(seconds, 60)
    hours, minutes = divmod(int(minutes), 60)
    text = f"{rest:.9f}".rstrip("0").rstrip(".") + "s"
    if hours:
        return f"{hours}h{minutes}m{text}"
    return f"{minutes}m{text}" if minutes else text
