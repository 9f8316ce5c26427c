"""Reading a prefix with etcd's Go client, from one member with mutual TLS.

Each store gets a fresh member of every server, and these alternate in turns as in `bench/workloads.py`.
A turn repeats its list, except for `small-churn` and `small-cold`, and verifies the last one after the clock has
stopped. A list in pages writes another key after its first page, so that its revision is no longer the newest.
"""

import itertools
import json
import math
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from bench.clusters import secured_cluster
from bench.go_generator import GoGenerator
from bench.lists.shapes import AFTER_RESTART, AFTER_WRITES, LARGE_SHAPES, SHAPES, STANDARD_SHAPES, Shape, Store
from bench.measure import BenchError, precise_cpu_seconds, status_bytes, wait_until_idle
from bench.options import Options
from bench.tables import Figures, Samples, comparisons, number_text
from bench.workloads import Subject
from tests.harness import old_store
from tests.harness.servers import Server, running

COLUMNS = {"rate": "keys/s", "cpu_us": "CPU µs/key", "anon_mb": "anonymous MB"}


def measure(options: Options) -> dict[str, Any]:
    return alternate(SHAPES, start, measure_turn, options)


def alternate(
    shapes: Mapping[str, Any],
    start: Callable[[str, Store, Options], AbstractContextManager[Subject]],
    measure_turn: Callable[..., Figures],
    options: Options,
) -> dict[str, Any]:
    """Measure the selected shapes in turns. Consecutive shapes with the same `store` share their servers."""
    lines = [line for line in options.lines if line in shapes] or [*shapes]
    samples: Samples = {name: {line: [] for line in lines} for name in options.kinds}
    for number in range(options.rounds):
        for store, lines_of_store in itertools.groupby(lines, lambda line: shapes[line].store):
            with ExitStack() as stack:
                order = options.kinds[::-1] if number % 2 else options.kinds
                subjects = [stack.enter_context(start(name, store, options)) for name in order]
                for line in lines_of_store:
                    _run_line(line, partial(measure_turn, shape=shapes[line]), subjects, options.turns, samples)
    settings = {"seconds": options.seconds, "rounds": options.rounds, "turns": options.turns, "scale": options.scale}
    return {"settings": settings, "samples": samples}


@contextmanager
def start(name: str, store: Store, options: Options, flags: Sequence[str] = ()) -> Iterator[Subject]:
    """Start a cluster and fill it."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-lists-")))
        servers, certificates = secured_cluster(name, store.members, folder)
        for server in servers:
            server.command = [*server.command, *flags]
        keys = math.ceil(store.keys * options.scale)
        if store.puts_per_txn:
            stack.enter_context(running(*servers))
        generator = GoGenerator(
            servers,
            certificates,
            objects=keys,
            value_bytes=store.value_bytes,
            seconds=options.seconds,
            turns=options.turns,
            log_path=folder / "generator.log",
        )
        stack.enter_context(closing(generator))
        if store.puts_per_txn:
            generator.exchange(f"fill {store.puts_per_txn}")
        else:
            stack.enter_context(old_store.serving(servers, _old_objects(generator, keys, folder), keys))
        generator.exchange("run")
        wait_until_idle([server.pid for server in servers])
        yield Subject(name, servers, generator)


def _old_objects(generator: GoGenerator, keys: int, folder: Path) -> Iterator[tuple[bytes, bytes]]:
    """Tell the generator which revisions to expect, and yield its keys and values in that order."""
    (folder / "revisions.json").write_text(json.dumps(old_store.revisions(keys)))
    generator.exchange(f"old-store {old_store.VERSION}")
    with (folder / "objects.txt").open("rb") as lines:
        for line in lines:
            key, value = line.split()
            yield key, value


def restart(server: Server) -> None:
    server.stop()
    server.spawn()
    server.wait_ready()


def _run_line(
    line: str, run_turn: Callable[[Subject], Figures], subjects: list[Subject], turns: int, samples: Samples
) -> None:
    for turn in range(turns):
        for subject in subjects[::-1] if turn % 2 else subjects:
            try:
                figures = run_turn(subject)
            except BenchError as error:
                raise BenchError(f"{line} on {subject.name}: {error}") from error
            samples[subject.name][line].append(figures)
            progress = ", ".join(f"{name} {number_text(value)}" for name, value in figures.items())
            print(f"turn {turn + 1}  {subject.name:8}  {line:16}  {progress}", flush=True)


def measure_turn(subject: Subject, shape: Shape) -> Figures:
    (server,), generator = subject.servers, subject.generator
    if shape.workload == AFTER_RESTART:
        restart(server)
    generator.exchange(f"{shape.workload} {shape.page_keys}")
    if shape.workload in (AFTER_RESTART, AFTER_WRITES):
        wait_until_idle([server.pid])
    cpu_seconds = precise_cpu_seconds(server.pid)
    sample = generator.run()
    return {
        "rate": sample.rate,
        "cpu_us": (precise_cpu_seconds(server.pid) - cpu_seconds) / sample.operations * 1e6,
        "anon_mb": status_bytes(server.pid, "RssAnon") / 1e6,
    }


def page(result: dict[str, Any]) -> str:
    samples = result["samples"]
    lines = next(iter(samples.values()))
    groups = ({line: (line, "1") for line in lines if line in shapes} for shapes in (STANDARD_SHAPES, LARGE_SHAPES))
    return "\n\n".join(comparisons(samples, labels, COLUMNS) for labels in groups if labels)
