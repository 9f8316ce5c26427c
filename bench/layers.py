"""CPU time of an operation by layer of the package, from py-spy's samples of a running member.

A sample counts for the innermost frame that belongs to a layer, so C code counts for the Python that called it, and
what the kernel does for the call that asked it. The cost of an operation is measured without the profiler, before.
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
SHOWN = 5  # of those, on the page

FRAME = re.compile(r"^(?P<function>.*) \((?P<file>[^()]*?)(?::\d+)?\)$")

# The first prefix that a file's name has, below the package's folder, names its layer.
LAYERS = (
    ("http11", ("trioetcd/http11/", "trioetcd/sockets/")),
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
    """The layer of a file, and where its name within the package begins; None for code of no layer."""
    for layer, places in LAYERS:
        for place in places:
            if (position := file.rfind(place)) >= 0:
                return layer, position
    return None


class Case(NamedTuple):
    """A workload on the leader of so many members, and the member that is sampled."""

    workload: str
    members: int
    follower: bool = False
    connections: int = CONNECTIONS

    @property
    def title(self) -> str:
        """As it stands in the table."""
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
    """Profile trioetcd under each workload."""
    found = []
    for case in CASES:
        with cluster("trioetcd", case.members) as (leader, servers):
            profiled = next(server for server in servers if (server is leader) is not case.follower)
            found.append(profile(case, leader, profiled, options))
            print(f"{case.title}: {found[-1]['cpu_us']:.1f} µs, {found[-1]['samples']} samples", flush=True)
    return {"settings": {"connections": CONNECTIONS, "samples a second": SAMPLES_PER_SECOND}, "cases": found}


def profile(case: Case, leader: Server, profiled: Server, options: Options) -> dict[str, Any]:
    """One run to learn what an operation costs, and one to learn where."""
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
        raise BenchError(f"py-spy saw no work of {profiled.name} while it was under load")
    return {
        "title": case.title,
        "cpu_us": sample.server_cpu,
        "kernel_share": (system_after - system) / (user_after - user + system_after - system),
        "samples": total,
        "layers": {name: by_layer[name] / total for name in NAMES},
        "functions": [[name, count / total] for name, count in by_function.most_common(HOTTEST)],
    }


def fold(stacks: Iterable[tuple[list[str], int]]) -> tuple[Counter[str], Counter[str]]:
    """Samples by layer, and by the function that they count for."""
    by_layer, by_function = Counter[str](), Counter[str]()
    for frames, count in stacks:
        if IDLE.search(frames[-1]):
            continue
        layer, function = owner(frames)
        by_layer[layer] += count
        by_function[function] += count
    return by_layer, by_function


def owner(frames: list[str]) -> tuple[str, str]:
    """The layer of the innermost frame that has one, and that frame's function with its file."""
    for frame in reversed(frames):
        match = FRAME.match(frame)
        if match is not None and (found := layer_of(match["file"])) is not None:
            layer, position = found
            return layer, f"{match['function']} ({match['file'][position:].lstrip('/')})"
    return "other", frames[-1]


def page(told: dict[str, Any]) -> str:
    """Microseconds by layer, and where they go within."""
    cases = told["cases"]
    rows = [("all", *(f"{case['cpu_us']:.1f}" for case in cases))]
    rows += [(name, *(f"{case['layers'][name] * case['cpu_us']:.1f}" for case in cases)) for name in NAMES]
    rows += [("in the kernel", *(f"{case['kernel_share']:.0%}" for case in cases))]
    hottest = "\n".join(_hottest(case) for case in cases)
    return (
        f"CPU time of one operation in microseconds, by layer; of `watch`, of one delivery.\n\n"
        f"{table(('layer', *(case['title'] for case in cases)), rows)}\n\n"
        "A sample counts for the innermost frame that belongs to a layer: C code for the Python that called it, and\n"
        f"what the kernel does for the call that asked for it.\n\nThe functions with the most of it:\n\n{hottest}"
    )


def _hottest(case: dict[str, Any]) -> str:
    functions = ", ".join(f"`{name.partition(' (')[0]}` {share:.0%}" for name, share in case["functions"][:SHOWN])
    return f"- {case['title']}: {functions}"
