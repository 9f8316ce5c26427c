"""Request IDs that are unique across members and restarts, laid out as in etcd's idutil.

    | member id, low 16 bits | start time in ms, low 40 bits | counter, 8 bits |

The counter overflows into the timestamp. IDs stay unique across restarts at rates below 256,000 per second.

Unlike in etcd, the other 48 bits of the member ID are added to the timestamp and counter. Otherwise two members with
the same low 16 bits could use the same ID at the same time, and mistake the other's entry or ReadIndex for their own.
"""

_COUNTER_BITS = 8
_SUFFIX_BITS = 48
_SUFFIX_MASK = (1 << _SUFFIX_BITS) - 1


class RequestIds:
    """Generates consecutive 64-bit IDs. `wall_seconds` is the member's start time."""

    def __init__(self, *, member_id: int, wall_seconds: float) -> None:
        offset, low_bits = divmod(member_id, 1 << 16)
        self._prefix = low_bits << _SUFFIX_BITS
        self._suffix = (int(wall_seconds * 1000) << _COUNTER_BITS) + offset

    def next(self) -> int:
        self._suffix = (self._suffix + 1) & _SUFFIX_MASK
        return self._prefix | self._suffix
