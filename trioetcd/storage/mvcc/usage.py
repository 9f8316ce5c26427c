"""Estimates which key prefixes use the most space, by sampling keys."""

from __future__ import annotations

from collections import Counter
from typing import Final, NamedTuple

from trioetcd.slicing import Slices
from trioetcd.storage.mvcc.versions import Versions

_SAMPLE_KEYS: Final = 10_000
_KEYS_PER_SLICE: Final = 100
_PARTS: Final = 2


class Usage(NamedTuple):
    """The estimated size of all versions of the keys under a prefix."""

    prefix: bytes
    size_bytes: int


def estimate_usage(store: Versions, largest: int) -> Slices[list[Usage]]:
    """Return the `largest` prefixes by estimated size, including history."""
    sizes: Counter[bytes] = Counter()
    sample, each = store.index.sample(_SAMPLE_KEYS)
    for start in range(0, len(sample), _KEYS_PER_SLICE):
        for key in sample[start : start + _KEYS_PER_SLICE]:
            rev = store.index.newest(key)
            if rev:  # the key may have been deleted between slices
                sizes[prefix_of(key)] += each * store.index.versions_of(key) * len(store.record(rev))
        yield
    return [Usage(prefix, size_bytes) for prefix, size_bytes in sizes.most_common(largest)]


def prefix_of(key: bytes) -> bytes:
    """Return a key's first two path components with the trailing slash, such as `/registry/pods/`."""
    end = 0
    for _ in range(_PARTS + key.startswith(b"/")):
        found = key.find(b"/", end)
        if found < 0:
            break
        end = found + 1
    return key[:end]
