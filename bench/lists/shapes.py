"""The lists that `python -m bench lists` times. RESULTS.md describes them."""

from typing import NamedTuple


class Store(NamedTuple):
    """The contents of a cluster. A `value_bytes` of 0 means 1 to 8 KB.

    With `puts_per_txn`, the keys are written to a new store. Otherwise it is an old one (`tests/harness/old_store.py`).
    """

    keys: int
    value_bytes: int = 0
    puts_per_txn: int = 0
    members: int = 1


class Shape(NamedTuple):
    """`workload` is one of those in `prefixes.go`. A `page_keys` of 0 means a single response."""

    store: Store
    page_keys: int = 0
    workload: str = "prefix"


AFTER_WRITES = "prefix-after-writes"
AFTER_RESTART = "prefix-after-restart"

_SMALL = Store(20_000, 100)
_PODS = Store(6_000)

STANDARD_SHAPES = {
    "prefix-100": Shape(Store(100, 100)),
    "prefix-1000": Shape(Store(1_000, 100)),
    "small": Shape(_SMALL, 500),
    "small-unpaged": Shape(_SMALL),
    "small-churn": Shape(_SMALL, workload=AFTER_WRITES),
    "small-cold": Shape(_SMALL, workload=AFTER_RESTART),
    "pods": Shape(_PODS, 500),
    "pods-keys": Shape(_PODS, 500, "prefix-keys"),
    "pods-unpaged": Shape(_PODS),
}
LARGE_SHAPES = {
    "many-small": Shape(Store(200_000, 100), 10_000),
    "many-pods": Shape(Store(20_000), 500),
}
"""Several times larger than the cache. They have their own table and mean."""

SHAPES = STANDARD_SHAPES | LARGE_SHAPES
