"""Finds the keys that fill the database, estimated from a sample of them."""

from __future__ import annotations

from collections import Counter
from typing import Final, NamedTuple

from trioetcd.storage.mvcc.slices import Steps
from trioetcd.storage.mvcc.versions import Versions

_SAMPLE_KEYS: Final = 10_000
_KEYS_A_STEP: Final = 100
_PARTS: Final = 2


class Usage(NamedTuple):
    """About how many bytes the versions of all keys with a prefix take."""

    prefix: bytes
    size_bytes: int


def estimate_usage(store: Versions, largest: int) -> Steps[list[Usage]]:
    """The prefixes that take most, history included. Reads some thousand records, so many keys a step."""
    sizes: Counter[bytes] = Counter()
    sample, each = store.index.sample(_SAMPLE_KEYS)
    for start in range(0, len(sample), _KEYS_A_STEP):
        for key in sample[start : start + _KEYS_A_STEP]:
            rev = store.index.newest(key)
            if rev:  # else it was deleted meanwhile
                sizes[prefix_of(key)] += each * store.index.versions_of(key) * len(store.record(rev))
        yield
    return [Usage(prefix, size_bytes) for prefix, size_bytes in sizes.most_common(largest)]


def prefix_of(key: bytes) -> bytes:
    """The first two parts of a key between slashes, with the slash behind them: `/registry/pods/`, `app/config/`."""
    end = 0
    for _ in range(_PARTS + key.startswith(b"/")):
        found = key.find(b"/", end)
        if found < 0:
            break
        end = found + 1
    return key[:end]
