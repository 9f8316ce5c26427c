"""Per-RPC latency histograms (`--metrics=extensive`), using the default Prometheus buckets."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from itertools import accumulate
from typing import Final

from trioetcd.api.services import Rpc
from trioetcd.metrics.rpcs import labels_of

_NAME: Final = "grpc_server_handling_seconds"
_BOUNDS_SECONDS: Final = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
_HEADER: Final = (
    f"# HELP {_NAME} Histogram of response latency (seconds) of gRPC that had been application-level handled by the "
    f"server.\n# TYPE {_NAME} histogram\n"
)


class HandlingTimes:
    """A histogram for each RPC that was called."""

    def __init__(self) -> None:
        self._times: dict[str, tuple[list[int], list[float]]] = {}

    def observe(self, rpc: Rpc, seconds: float) -> None:
        counts, total = self._times.setdefault(labels_of(rpc), ([0] * (len(_BOUNDS_SECONDS) + 1), [0.0]))
        counts[bisect_left(_BOUNDS_SECONDS, seconds)] += 1
        total[0] += seconds

    def text(self) -> bytes:
        """Render the histograms in the text format. The result is empty until a call is observed."""
        return "".join(self._lines()).encode()

    def _lines(self) -> Iterator[str]:
        if self._times:
            yield _HEADER
        bounds = [*(f"{bound:g}" for bound in _BOUNDS_SECONDS), "+Inf"]
        for labels, (counts, (total,)) in sorted(self._times.items()):
            for bound, count in zip(bounds, accumulate(counts), strict=True):
                yield f'{_NAME}_bucket{{{labels},le="{bound}"}} {count}\n'
            yield f"{_NAME}_sum{{{labels}}} {total}\n{_NAME}_count{{{labels}}} {sum(counts)}\n"
