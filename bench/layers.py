"""Breaks down the CPU time of an operation by layer, using py-spy.

A sample is attributed to the innermost frame that belongs to a layer, so C code and system calls count toward their
Python caller. The total cost per operation comes from a separate run without the profiler.
"""

from __future__ import annotations

import re
import tempfile
from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from bench.clusters import cluster
from bench.json_workloads import workload_of
from bench.lines import table
from bench.load import Load, Runner
from bench.measure import BenchError, cpu_times
from bench.options import Options
from bench.profiler import IDLE, SAMPLES_PER_SECOND, profiling, read_stacks
from tests.harness.servers import Server

PROFILE_SECONDS = 9.0
CONNECTIONS = 64
HOTTEST = 15
SHOWN = 5  # The report lists only this many of the hottest functions.

FRAME = re.compile(r"^(?P<function>.*) \((?P<file>[^()]*?)(?::\d+)?\)$")

# A file belongs to the first layer with a matching path fragment.
LAYERS = (
    ("http11", ("trioetcd/net/http11/", "trioetcd/net/sockets/")),
    ("api codec", ("trioetcd/api/", "<json ")),
    ("frontend", ("trioetcd/frontend/",)),
    ("service", ("trioetcd/node/service/",)),
    ("raft, driver", ("trioetcd/raft/", "trioetcd/node/consensus/driver.py")),
    ("wal", ("trioetcd/storage/wal/", "trioetcd/storage/filesystem.py")),
    ("engine", ("trioetcd/storage/engine/",)),
    ("mvcc, machine", ("trioetcd/storage/",)),
    ("peer", ("trioetcd/peer/",)),
    ("node", ("trioetcd/node/",)),
    ("trio", ("/trio/", "/outcome/")),
)
NAMES = (*(name for name, _ in LAYERS), "other")


def layer_of(file: str) -> tuple[str, int] | None:
    """Return a file's layer and the offset of the matching fragment, or None if no layer matches."""
    for layer, places in LAYERS:
        for place in places:
            if (position := file.rfind(place)) >= 0:
                return layer, position
    return None


class Case(NamedTuple):
    """A workload sent to the leader. `follower` profiles a follower instead of the leader."""

    workload: str
    members: int
    follower: bool = False
    connections: int = CONNECTIONS

    @property
    def title(self) -> str:
        member = "" if self.members == 1 else f", {'a follower' if self.follower else 'the leader'} of {self.members}"
        load = "" if self.connections == CONNECTIONS else f", {self.connections} connection"
        return f"{self.workload}{member}{load}"


CASES = (
    Case("put", 1),
    Case("range", 1),
    Case("txn", 1),
    Case("lease-keep-alive", 1),
    Case("watch", 1),
    Case("put", 3),
    Case("put", 3, follower=True),
    Case("put", 3, connections=1),
)


def measure(options: Options) -> dict[str, Any]:
    found = []
    for case in CASES:
        with cluster("trioetcd", case.members) as (leader, servers):
            profiled = next(server for server in servers if (server is leader) is not case.follower)
            found.append(profile(case, leader, profiled, options))
            print(f"{case.title}: {found[-1]['cpu_us']:.1f} µs, {found[-1]['samples']} samples", flush=True)
    return {"settings": {"connections": CONNECTIONS, "samples per second": SAMPLES_PER_SECOND}, "cases": found}


def profile(case: Case, leader: Server, profiled: Server, options: Options) -> dict[str, Any]:
    """Run the workload twice: once for the CPU time per operation, and once with the profiler."""
    runner, workload = Runner(Load(groups=()), options), workload_of(case.workload)
    user, system = cpu_times(profiled.pid)
    sample = runner.measure(workload, leader, [profiled], case.connections)
    user_after, system_after = cpu_times(profiled.pid)
    longer = Runner(Load(groups=()), replace(options, seconds=PROFILE_SECONDS))
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "stacks.txt"
        with profiling(profiled.pid, path):
            longer.measure(workload, leader, [profiled], case.connections)
        stacks = read_stacks(path)
    by_layer, by_function = fold(stacks)
    total = by_layer.total()
    if not total:
        raise BenchError(f"py-spy collected no samples from {profiled.name} under load")
    return {
        "title": case.title,
        "cpu_us": sample.server_cpu,
        "kernel_share": (system_after - system) / (user_after - user + system_after - system),
        "samples": total,
        "layers": {name: by_layer[name] / total for name in NAMES},
        "functions": [[name, count / total] for name, count in by_function.most_common(HOTTEST)],
    }


def fold(stacks: Iterable[tuple[list[str], int]]) -> tuple[Counter[str], Counter[str]]:
    """Count the samples by layer and by function."""
    by_layer, by_function = Counter[str](), Counter[str]()
    for frames, count in stacks:
        if IDLE.search(frames[-1]):
            continue
        layer, function = owner(frames)
        by_layer[layer] += count
        by_function[function] += count
    return by_layer, by_function


def owner(frames: list[str]) -> tuple[str, str]:
    """Return the layer and function of the innermost frame that belongs to a layer."""
    for frame in reversed(frames):
        match = FRAME.match(frame)
        if match is not None and (found := layer_of(match["file"])) is not None:
            layer, position = found
            return layer, f"{match['function']} ({match['file'][position:].lstrip('/')})"
    return "other", frames[-1]


def page(results: dict[str, Any]) -> str:
    cases = results["cases"]
    rows = [("all", *(f"{case['cpu_us']:.1f}" for case in cases))]
    rows += [(name, *(f"{case['layers'][name] * case['cpu_us']:.1f}" for case in cases)) for name in NAMES]
    rows += [("in the kernel", *(f"{case['kernel_share']:.0%}" for case in cases))]
    hottest = "\n".join(_hottest(case) for case in cases)
    return (
        f"CPU microseconds per operation (per event for `watch`), by layer.\n\n"
        f"{table(('layer', *(case['title'] for case in cases)), rows)}\n\n"
        f"C code and system calls count toward their Python caller.\n\nHottest functions:\n\n{hottest}"
    )


def _hottest(case: dict[str, Any]) -> str:
    functions = ", ".join(f"`{name.partition(' (')[0]}` {share:.0%}" for name, share in case["functions"][:SHOWN])
    return f"- {case['title']}: {functions}"
