"""A cache for serializable reads, which are allowed to be slightly stale.

An entry expires after one second, or as soon as a request through this proxy may have changed its keys or permissions.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final, NamedTuple

from trioetcd.api import messages as m
from trioetcd.api.proto_codec import encode

_TTL_SECONDS: Final = 1.0
_ENTRIES_MAX: Final = 2048  # as in etcd
_BYTES_MAX: Final = 64 << 20
_KV_BYTES: Final = 256  # a decoded pair, without its key and value


class _Entry(NamedTuple):
    request: m.RangeRequest
    response: m.RangeResponse
    expires: float
    size_bytes: int


class RangeCache:
    """Caches responses by token and request. `clock` returns seconds."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._entries: OrderedDict[tuple[str, bytes], _Entry] = OrderedDict()  # in order of expiry
        self._size_bytes = 0
        self.hits = 0
        self.misses = 0
        self.generation = 0
        """Counts invalidations, so that a read that raced with a write is not cached."""

    def get(self, token: str, request: m.RangeRequest) -> m.RangeResponse | None:
        now = self._clock()
        while self._entries and next(iter(self._entries.values())).expires <= now:
            self._drop(next(iter(self._entries)))
        entry = self._entries.get((token, encode(request)))
        if entry is None:
            self.misses += 1
            return None
        self.hits += 1
        return entry.response

    def put(self, token: str, request: m.RangeRequest, response: m.RangeResponse, *, generation: int) -> None:
        """Cache a response. `generation` is the value from before the request was sent."""
        if generation != self.generation:
            return
        key = token, encode(request)
        size_bytes = len(key[1]) + sum(_KV_BYTES + len(kv.key) + len(kv.value) for kv in response.kvs)
        self._drop(key)
        if size_bytes > _BYTES_MAX:
            return
        self._entries[key] = _Entry(request, response, self._clock() + _TTL_SECONDS, size_bytes)
        self._size_bytes += size_bytes
        while len(self._entries) > _ENTRIES_MAX or self._size_bytes > _BYTES_MAX:
            self._drop(next(iter(self._entries)))

    def _drop(self, key: tuple[str, bytes]) -> None:
        if (entry := self._entries.pop(key, None)) is not None:
            self._size_bytes -= entry.size_bytes

    def __len__(self) -> int:
        return len(self._entries)

    def invalidate(self, request: object) -> None:
        """Drop the entries that a write may have affected."""
        self.generation += 1
        if not isinstance(request, m.PutRequest):
            self._entries.clear()
            self._size_bytes = 0
            return
        for key, entry in list(self._entries.items()):
            if _contains(entry.request, request.key):
                self._drop(key)


def _contains(request: m.RangeRequest, key: bytes) -> bool:
    if not request.range_end:
        return key == request.key
    return request.key <= key and (request.range_end == b"\0" or key < request.range_end)
