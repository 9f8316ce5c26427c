"""A dict of millions of keys as many small ones: a key is in `shards[crc32(key) % SHARDS]`.

A dict that is full moves all its items in one step. At 700,000 keys that held up every request for 60 to 145 ms, and
each later step is twice as long. Shards fill up one by one.

Not by `hash`, which differs between processes: a simulation would walk the keys in another order each time. And not
behind a class, whose every call would cost more than the lookup.
"""

from __future__ import annotations

from typing import Final, TypeVar

T = TypeVar("T")

SHARDS: Final = 251  # with ten million keys, one has 40,000

Shards = tuple[dict[bytes, T], ...]


def empty_shards() -> Shards[T]:
    """Shards without keys."""
    return tuple({} for _ in range(SHARDS))
