"""Throughput and latency benchmarks of the JSON API."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from bench import contention, generator, watch, wrk
from bench.clusters import cluster, log_in
from bench.interleaving import Cluster, InterleavedRunner
from bench.json_workloads import RequestWorkload, Workload, workload_of
from bench.lines import Line, lines_table
from bench.measure import Measurement, with_servers
from bench.options import Options
from tests.harness.servers import Server

WARM_SECONDS = 1.0
METHOD = """\
Rates and latencies are medians over the rounds. In each round, both servers start with empty directories and
alternate line by line; the waiting server is suspended. The ratio is trioetcd's rate divided by etcd's, or for a
paced workload, etcd's median latency divided by trioetcd's. `CPU` is the time per operation, summed over all
members. `generator` is the load generator's highest CPU use; near 100% it may be the bottleneck."""


@dataclass(frozen=True, kw_only=True)
class Load:
    """Groups of workloads. Each group gets a fresh cluster, so that its data does not affect the others."""

    groups: tuple[tuple[str, ...], ...]
    members: int = 1
    connections: tuple[int, ...] = ()
    has_auth: bool = False
    contention: Callable[[Sequence[int]], AbstractContextManager[None]] = contention.quiet
    """A context manager that takes the servers' PIDs and is active during each measurement."""

    def measure(self, options: Options) -> dict[str, Any]:
        runner = Runner(self, options)
        runner.run()
        settings = {
            "members": self.members,
            "seconds": options.seconds,
            "rounds": options.rounds,
            "generator": runner.generator_name,
        }
        return {"settings": settings, "lines": [line.to_json() for lines in runner.groups for line in lines]}

    def page(self, results: dict[str, Any]) -> str:
        return lines_table(Line.from_json(line) for line in results["lines"])


ONE = ("put", "range", "range-serializable", "range-100", "mixed", "txn", "delete", "lease-grant", "lease-keep-alive")
LOADS = {
    "load": Load(groups=(ONE,)),
    "three": Load(groups=(("put", "range", "mixed", "txn"),), members=3, connections=(1, 64, 256)),
    "large": Load(groups=(("put-64k", "range-64k"), ("put-1m", "range-1m"))),
    "watch": Load(groups=(("watch", "watch-1000", "watch-latency", "watch-10000"),)),
    "neighbours": Load(groups=(("put", "range"),), connections=(1, 64), contention=contention.busy_neighbours),
    "quota": Load(groups=(("put", "range"),), connections=(1, 64), contention=contention.quota),
    "auth": Load(groups=(("put", "range", "txn"),), connections=(1, 64), has_auth=True),
}


def measure_members(name: str, options: Options) -> dict[str, Any]:
    """Run a benchmark from `LOADS`, applying `--members` and `--workloads`."""
    load = replace(LOADS[name], members=options.members or 1)
    return (replace(load, groups=(options.workloads,)) if options.workloads else load).measure(options)


class Runner(InterleavedRunner):
    def __init__(self, load: Load, options: Options) -> None:
        self._load = load
        self._options = options
        self._requests: dict[str, list[bytes]] = {}
        use_wrk = wrk.available() if options.generator == "auto" else options.generator == "wrk"
        self._send = wrk.run if use_wrk else generator.run
        self.generator_name = "wrk" if use_wrk else "bundled"
        super().__init__([list(self._lines(group)) for group in load.groups], self._options)

    def _lines(self, names: Sequence[str]) -> Iterator[Line]:
        for name in names:
            workload = workload_of(name)
            if isinstance(workload, RequestWorkload):
                for connections in self._options.connections or self._load.connections or workload.connections:
                    yield Line(name, workload.what, connections)
            else:
                yield Line(name, workload.what, None)

    def cluster(self, kind: str) -> AbstractContextManager[Cluster]:
        return cluster(kind, self._load.members, has_auth=self._load.has_auth)

    def measure_line(self, line: Line, leader: Server, servers: Sequence[Server]) -> Measurement:
        with self._load.contention([server.pid for server in servers]):
            return self.measure(workload_of(line.workload), leader, servers, line.connections)

    def measure(
        self, workload: Workload, leader: Server, servers: Sequence[Server], connections: int | None
    ) -> Measurement:
        """Warm up, then take one measurement, including the servers' CPU use."""
        pids = [server.pid for server in servers]
        warm = min(WARM_SECONDS, self._options.seconds)
        if not isinstance(workload, RequestWorkload):
            watch.run(leader.address, workload, seconds=warm, pids=pids)
            return watch.run(leader.address, workload, seconds=self._options.seconds, pids=pids)
        if workload.name not in self._requests:
            self._requests[workload.name] = workload.requests()
        requests = self._requests[workload.name]
        if self._load.has_auth:
            field = b"\r\nAuthorization: %b\r\n" % log_in(leader).encode()
            requests = [request.replace(b"\r\n", field, 1) for request in requests]
        generator.send_all(leader.address, workload.prepare(), connections=1)
        send = partial(self._send, leader.address, requests, connections=connections or 1)
        send(seconds=warm)
        return with_servers(pids, partial(send, seconds=self._options.seconds))
