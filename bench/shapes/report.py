"""The CPU time of sorted and filtered ranges, comparisons, TimeToLive, snapshots and hashes.

The stores, the client and the turns are those of `bench/lists`. The figure is calls per CPU second of all members, so
trioetcd's figure divided by etcd's is etcd's CPU time divided by trioetcd's.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from bench.lists import report as lists
from bench.lists.shapes import Store
from bench.measure import BenchError, precise_cpu_seconds, wait_until_idle
from bench.options import Options
from bench.shapes.lines import LINES, Line
from bench.tables import Figures, comparisons
from bench.workloads import Subject
from tests.harness.calls import make_leader, wait_leader

COLUMNS = {"per_cpu_second": "calls/CPU s", "rate": "calls/s"}
_LEGEND = "Under A / B, the ratio of calls per CPU second is B's CPU time per call divided by A's."


def measure(options: Options) -> dict[str, Any]:
    return lists.alternate(LINES, start, measure_turn, options)


@contextmanager
def start(name: str, store: Store, options: Options) -> Iterator[Subject]:
    """Start and fill a cluster. The generator calls its first member, which is a follower unless it is alone."""
    flags = () if name == "etcd" else ("--busy-poll=false",)  # polling would count as work
    with lists.start(name, store, options, flags) as subject:
        first, *others = subject.servers
        if others:
            make_leader(others[0], subject.servers)
        else:
            lists.restart(first)  # the puts have left their records in the cache
        wait_until_idle([server.pid for server in subject.servers])
        yield subject


def measure_turn(subject: Subject, shape: Line) -> Figures:
    servers, generator = subject.servers, subject.generator
    generator.exchange(f"{shape.workload} {shape.callers}")
    before = sum(precise_cpu_seconds(server.pid) for server in servers)
    sample = generator.run()
    cpu_seconds = sum(precise_cpu_seconds(server.pid) for server in servers) - before
    if len(servers) > 1 and wait_leader(servers) is servers[0]:
        raise BenchError("the follower that receives the calls has become the leader")
    return {"per_cpu_second": sample.operations / cpu_seconds, "rate": sample.rate}


def page(result: dict[str, Any]) -> str:
    samples = result["samples"]
    labels = {line: (line, str(LINES[line].callers)) for line in next(iter(samples.values()))}
    tables = comparisons(samples, labels, COLUMNS)
    return f"{_LEGEND}\n\n{tables}" if len(samples) > 1 else tables
