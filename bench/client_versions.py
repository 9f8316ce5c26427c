"""Compares this client library with earlier versions of it: `python -m bench clients --servers 0.5.0,trioetcd`.

All versions call one member of this work tree. Each line runs in a new process, and the versions take turns in
alternating order, so that a change in the machine's load affects them alike.
"""

import json
import statistics
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import trio

from bench import readers
from bench.measure import BenchError
from bench.readers import CLIENTS, RECIPES, Job
from bench.tables import ratio_text, table
from tests.harness.releases import extract_earlier_version
from tests.harness.servers import REPOSITORY

CURRENT: Final = "trioetcd"
_MAIN: Final = (
    "import runpy, sys; sys.path.insert(0, sys.argv.pop(1)); runpy.run_module(sys.argv.pop(1), None, '__main__')"
)
Line = Callable[[list[str]], dict[str, float]]
"""Takes the command that runs a module with one version, and returns `cpu_us` per item and perhaps a `rate`."""


def measure(versions: Sequence[str], *, port: int, pid: int, items: int, seconds: float, turns: int) -> dict[str, Any]:
    """Return the samples of each line, by version."""
    samples: dict[str, dict[str, list[dict[str, float]]]] = {}
    with TemporaryDirectory() as folder:
        trees = {
            version: REPOSITORY if version == CURRENT else extract_earlier_version(Path(folder, str(number)), version)
            for number, version in enumerate(versions)
        }
        for tree in trees.values():  # otherwise the first turn of an extracted version would compile it
            subprocess.run([sys.executable, "-m", "compileall", "-q", tree / "trioetcd"], check=True)
        for name, line in _lines(port, pid, items, seconds):
            samples[name] = {version: [] for version in versions}
            for turn in range(turns):
                for version in reversed(versions) if turn % 2 else versions:
                    samples[name][version].append(line([sys.executable, "-c", _MAIN, str(trees[version])]))
    return samples


def _lines(port: int, pid: int, items: int, seconds: float) -> Iterator[tuple[str, Line]]:
    def call(kind: str, python: list[str]) -> dict[str, float]:
        command = [*python, "bench.callers", *map(str, (CURRENT, port, kind, readers.CALLERS, seconds, pid))]
        results = json.loads(subprocess.run(command, stdout=subprocess.PIPE, timeout=60, check=True).stdout)
        if not (calls := len(results["seconds"])):
            raise BenchError(f"the client got no response in {seconds} s")
        return {"cpu_us": results["cpu_seconds"] / calls * 1e6, "rate": calls / seconds}

    def read(client: str, job: Job, python: list[str], *, is_live: bool = False) -> dict[str, float]:
        if is_live:
            job = job._replace(revision=trio.run(readers.next_revision, job))
        return {"cpu_us": readers.run(client, job, is_live=is_live, python=python) / job.items * 1e6}

    for kind in ("get", "put"):
        yield f"{kind}, Trio", partial(call, kind)
    stored = Job(port, b"stored/", items, 0)
    history = stored._replace(revision=trio.run(readers.store, stored))
    for client in CLIENTS:
        yield f"scan, {client}", partial(read, client, stored)
        yield f"history, {client}", partial(read, client, history)
        yield f"live, {client}", partial(read, client, Job(port, b"live/", items // 10, 0), is_live=True)
    for recipe in RECIPES:
        yield f"{recipe}, blocking", partial(read, recipe, Job(port, recipe.encode(), max(items // 300, 1), 0))


def page(samples: dict[str, dict[str, list[dict[str, float]]]]) -> str:
    rows = []
    for name, versions in samples.items():
        first = next(iter(versions.values()))
        for version, runs in versions.items():
            ratio = "" if runs is first else ratio_text(*([run["cpu_us"] for run in side] for side in (runs, first)))
            rate = f"{statistics.median(run['rate'] for run in runs):,.0f}" if "rate" in runs[0] else ""
            rows.append((name, version, f"{statistics.median(run['cpu_us'] for run in runs):,.1f}", ratio, rate))
    columns = ("line", "client version", "client CPU µs per item", "ratio to the first version", "calls/s")
    return f"{table(columns, rows)}\n\nMedians of the turns, with the range of the paired ratios."
