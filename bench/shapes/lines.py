"""The requests that `python -m bench shapes` measures. RESULTS.md describes them."""

from typing import NamedTuple

from bench.lists.shapes import Store


class Line(NamedTuple):
    """`workload` is one of those in `shapes.go`."""

    store: Store
    workload: str
    callers: int = 1


_QUEUE = Store(1_000, 100, puts_per_txn=1)
_LARGE = Store(100_000, 100)

LINES = {
    "oldest": Line(_QUEUE, "oldest"),
    "predecessor": Line(_QUEUE, "predecessor"),
    "compare-prefix": Line(_QUEUE, "compare-prefix"),
    "changed-since": Line(Store(5_000, 100, puts_per_txn=5), "changed-since"),
    "predecessor-many": Line(Store(50_000, 100, puts_per_txn=50), "predecessor"),
    "time-to-live": Line(Store(1, 100, puts_per_txn=1, members=3), "time-to-live", callers=8),
    "snapshot": Line(_LARGE, "snapshot"),
    "hashkv": Line(_LARGE, "hashkv"),
}
