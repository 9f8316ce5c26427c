"""Counts the work of each kind of request: bytecodes, calls, system calls and event loop iterations.

Timing noise hides a gain of a few percent, but these counts repeat within 1%, even under load. They leave out
the time spent in C code, such as TLS and LevelDB, so confirm a series of gains with `workloads`.

Three production members run in one process, in lockstep on virtual time, with real sockets, TLS, LevelDB and threads.
`tests/bench/recorded_work.json` has the counts, which depend on the versions of Python and the libraries.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from bench.clusters import secured_cluster
from bench.measure import BenchError
from bench.options import Options
from bench.tables import number_text, table
from bench.work.counting import STRACE_OPTIONS, layer_of, system_calls
from bench.work.traffic import LINES
from tests.harness.servers import REPOSITORY

ROLES: Final = {"leader": 1, "follower": 2}
"""The number of members in each role."""
FIGURES: Final = ("bytecodes", "calls", "system calls", "loop iterations")
_ITERATION: Final = "trio/_core/_io_epoll.py:EpollIOManager.get_events"

Work = dict[str, dict[str, Any]]
"""By role: each of `FIGURES` per member and operation, and the bytecodes by layer and function."""


def measure(options: Options) -> dict[str, Any]:
    lines = [line for line in LINES if line in options.lines]
    counts = {name: count_work(name, lines) for name in options.kinds if name != "etcd"}
    return {"counts": counts, "profile": options.profile}


def count_work(name: str, lines: Sequence[str]) -> dict[str, Work]:
    """Count the work of this work tree ("trioetcd") or of a git revision, by line."""
    with tempfile.TemporaryDirectory(prefix="bench-work-") as directory:
        folder = Path(directory)
        servers, certificates = secured_cluster(name, 3, folder)
        settings = {
            "members": [flags_of(server.command) for server in servers],
            "ports": [server.client_port for server in servers],
            "http_ports": [server.http_port for server in servers],
            "tls": certificates.variables,
            "lines": lines,
        }
        trace = folder / "strace.txt"
        trace.touch()
        strace = ["strace", *STRACE_OPTIONS, "--seccomp-bpf", "-o", str(trace)] if shutil.which("strace") else []
        done = subprocess.run(
            [*strace, sys.executable, "-P", "-m", "bench.work.cluster"],
            input=json.dumps(settings),
            env=os.environ | {"PYTHONPATH": f"{folder / 'source'}:{REPOSITORY}", "PYTHONHASHSEED": "0"},
            capture_output=True,
            text=True,
            timeout=900,
            check=False,
        )
        if done.returncode:
            raise BenchError(f"counting failed:\n{done.stderr[-6000:]}")
        with trace.open(errors="replace") as output:
            calls = system_calls(output)
    return {line: _per_operation(line, members, calls) for line, members in json.loads(done.stdout).items()}


def flags_of(command: Sequence[str]) -> dict[str, str]:
    pairs = (part[2:].partition("=") for part in command if part.startswith("--"))
    return {name: value or "true" for name, _, value in pairs}


def _per_operation(line: str, members: list[dict[str, Any]], calls: dict[str, Counter[str]]) -> Work:
    parts = ("layers", "functions", "function calls", "system call names")
    work: Work = {role: dict.fromkeys(FIGURES, 0.0) | {part: defaultdict(float) for part in parts} for role in ROLES}
    for number, member in enumerate(members):
        role = "leader" if member["is_leader"] else "follower"
        found, share = work[role], 1 / LINES[line].operations / ROLES[role]
        for function, (bytecodes, function_calls) in member["functions"].items():
            found["bytecodes"] += bytecodes * share
            found["calls"] += function_calls * share
            found["layers"][layer_of(function)] += bytecodes * share
            found["functions"][function] += bytecodes * share
            found["function calls"][function] += function_calls * share
        for name, count in calls[f"{line}/{number}"].items():
            found["system calls"] += count * share
            found["system call names"][name] += count * share
        found["loop iterations"] = found["function calls"][_ITERATION]
    return work


def total(work: Work, figure: str) -> float:
    """Return a figure for the whole cluster."""
    return sum(members * work[role][figure] for role, members in ROLES.items())


def page(result: dict[str, Any]) -> str:
    *baselines, subject = result["counts"]
    counts = result["counts"][subject]
    rows = [
        (line, *(" / ".join(number_text(work[role][figure]) for role in ROLES) for figure in FIGURES))
        for line, work in counts.items()
    ]
    sections = [f"{subject}, per operation, leader / each follower:\n\n{table(('line', *FIGURES), rows)}"]
    sections.append(f"Bytecodes by layer, leader / each follower:\n\n{_layers(counts)}")
    for name in baselines:
        rows = [
            (line, *(_ratio(work, result["counts"][name][line], figure) for figure in FIGURES))
            for line, work in counts.items()
        ]
        sections.append(f"{subject} / {name}, whole cluster:\n\n{table(('line', *FIGURES), rows)}")
    if result["profile"]:
        sections += [_profile(line, work) for line, work in counts.items()]
    return "\n\n".join(sections)


def _ratio(ours: Work, theirs: Work, figure: str) -> str:
    return f"{total(ours, figure) / total(theirs, figure):.3f}" if total(theirs, figure) else "-"


def _summed(work: Work, part: str) -> Counter[str]:
    found = Counter[str]()
    for role, members in ROLES.items():
        found.update({name: members * value for name, value in work[role][part].items()})
    return found


def _layers(counts: dict[str, Work]) -> str:
    layers = sum((_summed(work, "layers") for work in counts.values()), Counter[str]())
    rows = [
        (
            layer,
            *(" / ".join(f"{work[role]['layers'].get(layer, 0):,.0f}" for role in ROLES) for work in counts.values()),
        )
        for layer, bytecodes in layers.most_common()
        if bytecodes >= 1
    ]
    return table(("layer", *counts), rows)


def _profile(line: str, work: Work, count: int = 60) -> str:
    calls, whole = _summed(work, "function calls"), total(work, "bytecodes")
    functions = "\n".join(
        f"    {bytecodes / whole:5.1%} {bytecodes:8,.0f} {calls[function]:7.1f}  {function}"
        for function, bytecodes in _summed(work, "functions").most_common(count)
    )
    names = ", ".join(f"{name} {value:.1f}" for name, value in _summed(work, "system call names").most_common(12))
    return f"{line}, whole cluster: share, bytecodes and calls per operation\n{functions}\n    System calls: {names}"
