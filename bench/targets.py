"""Target ratios to etcd for the JSON and memory benchmarks."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from bench.lines import Line, table

Results = dict[str, dict[str, Any]]
SETTINGS = {
    "three": ", three members",
    "auth": ", with auth",
    "neighbours": ", busy neighbours",
    "quota": ", half a CPU",
}


@dataclass(frozen=True, kw_only=True)
class Target:
    """The minimum throughput ratio of one line. With `p99`, the target is a p99 no higher than etcd's."""

    benchmark: str
    workload: str
    connections: int | None
    minimum: float
    p99: bool = False

    @property
    def what(self) -> str:
        load = "" if self.connections is None else f", {self.connections} connections"
        return f"{self.workload}{SETTINGS.get(self.benchmark, '')}{load}{': p99' if self.p99 else ''}"

    def row(self, results: Results) -> tuple[str, str, str, str] | None:
        """Return the description, target, measured ratio and verdict, or None if the line was not measured."""
        lines = [Line.from_json(line) for line in results.get(self.benchmark, {}).get("lines", [])]
        for line in lines:
            if (line.workload, line.connections) == (self.workload, self.connections) and all(line.samples.values()):
                if not self.p99:
                    return _row(self.what, line.ratio, self.minimum, at_most=False)
                return _row(self.what, line.median("trioetcd", "p99") / line.median("etcd", "p99"), 1.0, at_most=True)
        return None


def _targets(benchmark: str, workload: str, minimum: dict[int, float]) -> Iterator[Target]:
    for connections, ratio in minimum.items():
        yield Target(benchmark=benchmark, workload=workload, connections=connections, minimum=ratio)


RATE_TARGETS = (
    *_targets("load", "put", {64: 2.5, 256: 1.75}),
    *_targets("load", "range", {64: 3, 256: 2}),
    *_targets("three", "put", {64: 2, 256: 1.5}),
    *_targets("three", "range", {64: 2, 256: 2}),
    *_targets("three", "mixed", {64: 2}),
    *_targets("three", "txn", {64: 2}),
    *_targets("load", "txn", {64: 2.5}),
    Target(benchmark="watch", workload="watch", connections=None, minimum=1.5),
    *(Target(benchmark="load", workload=name, connections=64, minimum=1, p99=True) for name in ("put", "range", "txn")),
    *(
        Target(benchmark="three", workload=name, connections=64, minimum=1, p99=True)
        for name in ("put", "range", "txn")
    ),
)
COST_TARGETS = (
    ("keys", "startup time with many keys", "start_seconds", 2),
    ("keys", "memory with many keys, after a restart", "started_mb", 2),
    ("scale", "memory per lease", "lease_bytes", 1),
    ("scale", "memory per leased key", "key_bytes", 1),
)
"""Each entry has the benchmark, a description, the name of the figure and its maximum ratio."""


def targets_table(results: Results) -> str:
    rows = [row for target in RATE_TARGETS if (row := target.row(results))]
    rows += _costs(results)
    return table(("trioetcd / etcd", "target", "measured", ""), rows) if rows else "No benchmark with a target was run."


def _costs(results: Results) -> Iterator[tuple[str, str, str, str]]:
    for benchmark, what, name, most in COST_TARGETS:
        members = results.get(benchmark, {}).get("members", {})
        if len(members) == 2:
            yield _row(what, members["trioetcd"][name] / members["etcd"][name], most, at_most=True)


def _row(what: str, measured: float, target: float, *, at_most: bool) -> tuple[str, str, str, str]:
    holds = measured <= target if at_most else measured >= target
    return (what, f"{'at most' if at_most else 'at least'} {target:g}", f"{measured:.2f}", "" if holds else "missed")
