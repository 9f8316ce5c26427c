"""Workloads under load, on both servers in alternation: the pieces of `LOADS`."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from bench import generator, surroundings, watch, wrk
from bench.clusters import cluster, log_in
from bench.json_workloads import RequestWorkload, Workload, workload_of
from bench.lines import Line, lines_table
from bench.measure import Measurement, with_servers
from bench.options import Options
from bench.turns import Cluster, Turns
from tests.harness.servers import Server

WARM_SECONDS = 1.0
METHOD = """\
Rates and latencies are medians over the rounds. In each, both servers begin with fresh directories and take turns line
by line, at one connection twice, in either order; the one whose turn it is not has come to rest, and is stopped. The
ratio is trioetcd's rate over etcd's; of a paced workload, etcd's median latency over trioetcd's. `CPU` is what all
members spend on one operation. `generator` is the most that the program which sends used of one core: as long as it is
clearly below 100 %, the servers are what was measured."""


@dataclass(frozen=True, kw_only=True)
class Load:
    """Groups of workloads. Each has a cluster of its own, so that none fills the disk of another."""

    groups: tuple[tuple[str, ...], ...]
    members: int = 1
    connections: tuple[int, ...] = ()
    has_auth: bool = False
    surroundings: Callable[[Sequence[int]], AbstractContextManager[None]] = surroundings.quiet
    """Runs beside the servers of these pids while they are measured."""

    def measure(self, options: Options) -> dict[str, Any]:
        """Run all rounds."""
        runner = Runner(self, options)
        runner.run()
        settings = {
            "members": self.members,
            "seconds": options.seconds,
            "rounds": options.rounds,
            "generator": runner.generator_name,
        }
        return {"settings": settings, "lines": [line.to_json() for lines in runner.groups for line in lines]}

    def page(self, told: dict[str, Any]) -> str:
        """The table. The page explains the workloads once, for all pieces."""
        return lines_table(Line.from_json(line) for line in told["lines"])


ONE = ("put", "range", "range-serializable", "range-100", "mixed", "txn", "delete", "lease-grant", "lease-keep-alive")
LOADS = {
    "load": Load(groups=(ONE,)),
    "three": Load(groups=(("put", "range", "mixed", "txn"),), members=3, connections=(1, 64, 256)),
    "large": Load(groups=(("put-64k", "range-64k"), ("put-1m", "range-1m"))),
    "watch": Load(groups=(("watch", "watch-1000", "watch-latency", "watch-10000"),)),
    "neighbours": Load(groups=(("put", "range"),), connections=(1, 64), surroundings=surroundings.busy_neighbours),
    "quota": Load(groups=(("put", "range"),), connections=(1, 64), surroundings=surroundings.quota),
    "auth": Load(groups=(("put", "range", "txn"),), connections=(1, 64), has_auth=True),
}


def measure_members(name: str, options: Options) -> dict[str, Any]:
    """A load on as many members as were asked for; other workloads than its own, where some were asked for."""
    load = replace(LOADS[name], members=options.members or 1)
    return (replace(load, groups=(options.workloads,)) if options.workloads else load).measure(options)


class Runner(Turns):
    """Measures the lines of a load."""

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
        """A fresh one, filled."""
        return cluster(kind, self._load.members, has_auth=self._load.has_auth)

    def measure_line(self, line: Line, leader: Server, servers: Sequence[Server]) -> Measurement:
        """One measurement, warmed up."""
        with self._load.surroundings([server.pid for server in servers]):
            return self.measure(workload_of(line.workload), leader, servers, line.connections)

    def measure(
        self, workload: Workload, leader: Server, servers: Sequence[Server], connections: int | None
    ) -> Measurement:
        """Warm up, then one measurement with what the servers used meanwhile."""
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
