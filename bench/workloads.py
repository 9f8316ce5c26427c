"""Kubernetes, service registry and lock traffic from etcd's Go client, over mutual TLS.

Each round starts a fresh cluster of every server. The servers then alternate in turns of about a second, and each turn
is compared only with its counterpart, because the speed of a shared machine drifts. A waiting cluster stays idle
instead of being suspended, which would cause elections. RESULTS.md describes the workloads.
"""

import itertools
import re
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from bench.clusters import secured_cluster
from bench.go_generator import LINES, GoGenerator
from bench.measure import BenchError, Usage, cpu_seconds, status_bytes, wait_until_idle, written_bytes
from bench.options import Options
from bench.profiler import hottest, profiling, read_stacks
from bench.tables import COLUMNS, Figures, Samples, comparisons, number_text
from tests.harness.calls import wait_leader
from tests.harness.servers import Server, running

STEADY_COLUMNS = {"p50_ms": "p50 ms", "p99_ms": "p99 ms", "cpu_us": "CPU µs/op"}
"""The `steady` line has a fixed rate, so it has its own table and is not part of the mean."""

GROWTH_LINES = ("update", "get", "list")
"""The workloads that touch all objects and can be repeated on one cluster."""


class Subject(NamedTuple):
    """A running cluster with its generator. The name is "etcd", "trioetcd" or a git revision."""

    name: str
    servers: list[Server]
    generator: GoGenerator


def measure(options: Options) -> dict[str, Any]:
    members = options.members or 3
    samples: Samples = {name: {line: [] for line in options.lines} for name in options.kinds}
    for number in range(options.rounds):
        with ExitStack() as stack:
            order = options.kinds[::-1] if number % 2 else options.kinds
            subjects = [stack.enter_context(start(name, members, options)) for name in order]
            _run_round(number, subjects, options, samples)
    return _result(samples, options)


def measure_growth(options: Options) -> dict[str, Any]:
    """Compare trioetcd with itself at ten times the objects. Both clusters are filled once and serve every round."""
    options = replace(options, lines=tuple(line for line in options.lines if line in GROWTH_LINES))
    with ExitStack() as stack:
        subjects = []
        for objects in (options.objects, 10 * options.objects):
            subject = stack.enter_context(start("trioetcd", options.members or 3, replace(options, objects=objects)))
            subjects.append(subject._replace(name=f"{objects:,} objects"))
        samples: Samples = {subject.name: {line: [] for line in options.lines} for subject in subjects}
        for number in range(options.rounds):
            _run_round(number, subjects[::-1] if number % 2 else subjects, options, samples)
    return _result(samples, options)


def _run_round(number: int, subjects: list[Subject], options: Options, samples: Samples) -> None:
    for line, turn in itertools.product(options.lines, range(options.turns)):
        for subject in subjects[::-1] if turn % 2 else subjects:
            try:
                figures = measure_line(subject, line, options)
            except BenchError as error:
                raise BenchError(f"{line} on {subject.name}: {error}") from error
            samples[subject.name][line].append(figures)
            progress = ", ".join(f"{name} {number_text(value)}" for name, value in figures.items())
            print(f"round {number + 1}  {subject.name:8}  {line:8}  {progress}", flush=True)


def _result(samples: Samples, options: Options) -> dict[str, Any]:
    settings = {
        "members": options.members or 3,
        "objects": options.objects,
        "fsync delay ms": options.fsync_ms,
        "seconds": options.seconds,
        "rounds": options.rounds,
        "turns": options.turns,
    }
    return {"settings": settings, "samples": samples}


@contextmanager
def start(name: str, members: int, options: Options) -> Iterator[Subject]:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-workloads-")))
        servers, certificates = secured_cluster(name, members, folder)
        if options.fsync_ms:
            for server in servers:
                server.delay_fsync(options.fsync_ms)
        stack.enter_context(running(*servers))
        generator = GoGenerator(
            servers,
            certificates,
            objects=options.objects,
            seconds=options.seconds,
            turns=options.turns,
            log_path=folder / "generator.log",
        )
        stack.enter_context(closing(generator))
        if "create" not in options.lines:
            for _ in range(options.turns):
                generator.prepare("create")
                generator.run()
            wait_until_idle([server.pid for server in servers])
        yield Subject(name, servers, generator)


def measure_line(subject: Subject, line: str, options: Options) -> Figures:
    """Run one line. CPU time and disk writes include the background work that the line leaves behind."""
    generator, pids = subject.generator, [server.pid for server in subject.servers]
    generator.prepare(line)
    wait_until_idle(pids)
    with ExitStack() as stack:
        if options.profile and subject.name != "etcd":
            stack.enter_context(_profile(subject, line, options.out / "profiles"))
        cpu, written, generator_cpu = Usage.of(*pids).cpu_seconds, written_bytes(pids), cpu_seconds(generator.pid)
        sample = generator.run()
        wait_until_idle(pids)
        return {
            "rate": sample.rate,
            "p50_ms": sample.p50 / 1e3,
            "p99_ms": sample.p99 / 1e3,
            "cpu_us": (Usage.of(*pids).cpu_seconds - cpu) / sample.operations * 1e6,
            "peak_rss_mb": max(status_bytes(pid, "VmHWM") for pid in pids) / 1e6,
            "anon_mb": max(status_bytes(pid, "RssAnon") for pid in pids) / 1e6,
            "written_kb": (written_bytes(pids) - written) / sample.operations / 1e3,
            "generator_cores": (cpu_seconds(generator.pid) - generator_cpu) / sample.seconds,
        }


@contextmanager
def _profile(subject: Subject, line: str, folder: Path) -> Iterator[None]:
    leader = wait_leader(subject.servers)
    stem = re.sub(r"[^\w.-]", "_", f"{subject.name}-{line}")
    followers = [server for server in subject.servers if server is not leader]
    paths = {leader.pid: folder / f"{stem}-leader.txt"}
    paths |= {server.pid: folder / f"{stem}-follower{number}.txt" for number, server in enumerate(followers, 1)}
    with ExitStack() as stack:
        for pid, path in paths.items():
            stack.enter_context(profiling(pid, path))
        yield
    stacks = [entry for path in paths.values() for entry in read_stacks(path)]
    print(f"Self time in {folder / stem}-*.txt:\n{hottest(stacks)}")


def page(result: dict[str, Any]) -> str:
    samples = result["samples"]
    labels = {line: (LINES[line].operation, str(LINES[line].callers or "")) for line in next(iter(samples.values()))}
    steady = {"steady": labels.pop("steady")} if "steady" in labels else {}
    tables = [
        comparisons(samples, rows, columns) for rows, columns in ((labels, COLUMNS), (steady, STEADY_COLUMNS)) if rows
    ]
    return "\n\n".join(tables)
