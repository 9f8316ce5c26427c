"""Request IDs that are unique across members and restarts (etcd's idutil).

    | member id, low 16 bits | start time in ms, low 40 bits | counter, 8 bits |

The counter overflows into the timestamp. IDs stay unique across restarts at rates below 256,000 per second.
"""

from __future__ import annotations

_COUNTER_BITS = 8
_TIME_BITS = 40


class RequestIds:
    """Generates consecutive 64-bit IDs. `wall_seconds` is the member's start time."""

    def __init__(self, *, member_id: int, wall_seconds: float) -> None:
        prefix = (member_id & 0xFFFF) << (_TIME_BITS + _COUNTER_BITS)
        suffix = (int(wall_seconds * 1000) & ((1 << _TIME_BITS) - 1)) << _COUNTER_BITS
        self._prefix = prefix
        self._suffix = suffix

    def next(self) -> int:
        self._suffix = (self._suffix + 1) & ((1 << (_TIME_BITS + _COUNTER_BITS)) - 1)
        return self._prefix | self._suffix
