"""Compares our clients with aetcd and etcd-sdk-python, and our queue with rq and arq.

Each library runs in a new process for each turn, and the order of the turns alternates. All etcd clients call one
trioetcd member. Redis syncs each write before it responds, as that member does. This needs `redis-server`, and the
libraries of the `bench` group.
"""

import json
import statistics
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import trio

from bench import readers
from bench.clusters import cluster
from bench.libraries.calls import CLIENTS, SINGLE
from bench.libraries.jobs import QUEUES
from bench.measure import run_generator
from bench.options import Options
from bench.tables import Figures, number_text, ratio_text, table
from tests.harness.calls import wait_for
from tests.harness.servers import free_ports
from tests.harness.tiers import require

KEYS: Final = 10_000
JOBS: Final = 200
CALL_PAIRS: Final = (("Trio", "aetcd"), ("asyncio", "aetcd"), ("blocking", "etcd-sdk-python"))
JOB_PAIRS: Final = (("blocking", "rq"), ("blocking", "rq without fork"), ("asyncio", "arq"))
_IMPORT: Final = "import time; started = time.process_time(); import {}; print((time.process_time() - started) * 1e6)"

Turns = dict[str, list[Figures]]


def measure(options: Options) -> dict[str, Any]:
    keys, jobs = (max(int(count * options.scale), 1) for count in (KEYS, JOBS))
    # Polling would count as work.
    with _redis() as redis, cluster("trioetcd", 1, extra=["--busy-poll=false"]) as (member, _):
        servers = {"trioetcd": (member.client_port, member.pid), "redis": redis}
        stored = readers.Job(member.client_port, b"stored/", keys, 0)
        stored = stored._replace(revision=trio.run(readers.store, stored))
        return {
            "settings": {"keys": keys, "jobs": jobs, "turns": options.turns},
            "jobs": _in_turns(QUEUES, options.turns, lambda name: run_jobs(name, *servers[QUEUES[name][0]], jobs)),
            "calls": _in_turns(CLIENTS, options.turns, lambda name: run_calls(name, stored)),
        }


def run_calls(name: str, job: readers.Job) -> Figures:
    figures = _python("-m", "bench.libraries.calls", name, job.port, job.prefix.decode(), job.items, job.revision)
    return {**figures, "import": _python("-c", _IMPORT.format(CLIENTS[name][0]))}


def run_jobs(name: str, port: int, server_pid: int, jobs: int) -> Figures:
    return {**_python("-m", "bench.libraries.jobs", name, port, server_pid, jobs)}


def _python(*arguments: object) -> Any:
    """Run Python and parse its output. Without cached bytecode, every import would include compiling."""
    command = ["env", "-u", "PYTHONDONTWRITEBYTECODE", sys.executable, *map(str, arguments)]
    return json.loads(run_generator(command, seconds_max=300)[0])


def _in_turns(names: Iterable[str], turns: int, run: Callable[[str], Figures]) -> Turns:
    samples: Turns = {name: [] for name in names}
    for turn in range(turns):
        for name in reversed(samples) if turn % 2 else samples:
            samples[name].append(run(name))
    return samples


@contextmanager
def _redis() -> Iterator[tuple[int, int]]:
    """Run Redis, and yield its port and process ID."""
    (port,) = free_ports(1)
    with TemporaryDirectory(prefix="bench-redis-") as folder:
        log = Path(folder, "log")
        log.touch()
        flags = ["--bind", "127.0.0.1", "--port", str(port), "--dir", folder, "--logfile", str(log), "--save", ""]
        with subprocess.Popen(
            [require("redis-server"), *flags, "--appendonly", "yes", "--appendfsync", "always"]
        ) as redis:
            try:
                wait_for(lambda: "Ready to accept" in log.read_text() or None, "Redis to start", seconds_max=30)
                yield port, redis.pid
            finally:
                redis.kill()


def page(results: dict[str, Any]) -> str:
    return "\n\n".join([*_calls_page(results["calls"]), *_jobs_page(results["jobs"])])


def _calls_page(samples: Turns) -> Iterator[str]:
    rows = []
    for line in samples["Trio"][0]:
        turns = {name: [figures[line] for figures in runs] for name, runs in samples.items()}
        ratios = (ratio_text(turns[ours], turns[theirs]) for ours, theirs in CALL_PAIRS)
        rows.append((line, *(number_text(statistics.median(values)) for values in turns.values()), *ratios))
    yield table(("CPU µs", *samples, *map(" / ".join, CALL_PAIRS)), rows)
    yield f"The client's time per call for {', '.join(SINGLE)} and import, otherwise per key. Below 1 favors trioetcd."


def _jobs_page(samples: Turns) -> Iterator[str]:
    rates = {name: [1e6 / sum(figures.values()) for figures in runs] for name, runs in samples.items()}
    steps = [*samples["blocking"][0]]
    rows = []
    for name, runs in samples.items():
        columns = [rates[name], *([figures[step] for figures in runs] for step in steps)]
        rows.append((name, *(number_text(statistics.median(values)) for values in columns)))
    yield table(("queue", "jobs per CPU-second", *(f"{step}, µs" for step in steps)), rows)
    ratios = [(f"{ours} / {theirs}", ratio_text(rates[ours], rates[theirs])) for ours, theirs in JOB_PAIRS]
    yield table(("jobs per CPU-second", "ratio (range)"), ratios)
