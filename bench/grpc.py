"""The piece `grpc`: etcd's own benchmark tool on etcd and on trioetcd.

Its clients are etcd's Go client, as most programs are, and cost more than the servers' work on a request; so a line
says also what the generator used. A client is a goroutine that sends its next request when the last was answered.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any, NamedTuple

from bench.clusters import cluster
from bench.lines import Line, lines_table, meanings
from bench.measure import BenchError, Measurement, run_generator, with_servers
from bench.options import Options
from bench.requests import present_key
from bench.turns import Cluster, Turns
from tests.harness.programs import program
from tests.harness.servers import Server

CLIENTS = (1, 100, 1000)
CONNECTIONS_MAX = 100
WATCHERS = 100
_SUMMARY = re.compile(r"^\s+(Total|Slowest|Requests/sec|50%|90%|99%)(?: in)?:?\s+([0-9.e+-]+)", re.MULTILINE)


@dataclass(frozen=True, kw_only=True)
class Workload:
    """A command of the tool, the option that says how often, and the operations of one."""

    what: str
    command: tuple[str, ...]
    total: str = "--total"
    each: int = 1
    clients: tuple[int, ...] = CLIENTS


WORKLOADS = {
    "put": Workload(
        what="put, 256-byte values, random 8-byte keys",
        command=("put", "--key-size=8", "--val-size=256", "--key-space-size=100000"),
    ),
    "range": Workload(what="range of one key, linearizable", command=("range", present_key(0).decode())),
    "watch": Workload(
        what=f"deliveries of unpaced puts, {WATCHERS} watchers, each on a stream",
        command=("watch", f"--streams={WATCHERS}", "--watch-per-stream=1"),
        total="--put-total",
        each=WATCHERS,
        clients=(4,),
    ),
}


class Section(NamedTuple):
    """A kind of cluster, and the heading of its table."""

    name: str
    title: str
    members: int = 1
    is_secure: bool = False
    has_watch: bool = False


SECTIONS = (
    Section("members-1", "One member", has_watch=True),
    Section("tls", "One member, over TLS", is_secure=True),
    Section("members-3", "Three members, through the leader", members=3),
)


def measure(options: Options) -> dict[str, Any]:
    """All lines on one member, puts and ranges over TLS and on three."""
    told: dict[str, Any] = {"settings": {"seconds": options.seconds, "rounds": options.rounds}}
    for section in SECTIONS:
        names = tuple(WORKLOADS) if section.has_watch else ("put", "range")
        lines = [
            Line(name, WORKLOADS[name].what, clients)
            for name in names
            if not options.workloads or name in options.workloads
            for clients in options.connections or WORKLOADS[name].clients
        ]
        GrpcTurns(lines, section, options).run()
        told[section.name] = [line.to_json() for line in lines]
    return told


def page(told: dict[str, Any]) -> str:
    """A table for each size of cluster, and what the workloads are."""
    sections, measured = [], []
    for section in SECTIONS:
        lines = [Line.from_json(line) for line in told.get(section.name, ())]  # older results may lack one
        if lines:
            sections.append(f"{section.title}:\n\n{lines_table(lines)}")
            measured += lines
    return "\n\n".join((*sections, meanings(measured)))


class GrpcTurns(Turns):
    """Measures lines over gRPC."""

    def __init__(self, lines: list[Line], section: Section, options: Options) -> None:
        super().__init__([lines], options)
        self._section = section

    def cluster(self, kind: str) -> AbstractContextManager[Cluster]:
        """A fresh one, filled."""
        section = self._section
        return cluster(
            kind,
            section.members,
            secure=section.is_secure,
        )

    def measure_line(self, line: Line, leader: Server, servers: Sequence[Server]) -> Measurement:
        """A short run, which warms up and tells how many requests fill the time; then the one that counts."""
        workload, clients = WORKLOADS[line.workload], line.connections or 1
        warm = run(leader, workload, clients=clients, total=10 * clients + 500)
        total = int(warm.rate * self._options.seconds / workload.each) + 1
        pids = [server.pid for server in servers]
        return with_servers(pids, lambda: run(leader, workload, clients=clients, total=total))


def run(server: Server, workload: Workload, *, clients: int, total: int, connections: int | None = None) -> Measurement:
    """One run of the tool with so many requests (of a watch: puts), over TLS where the server has a port for it.

    Each client has a connection of its own, up to `CONNECTIONS_MAX`, unless `connections` says how many they share.
    """
    host, port = server.address
    command = [str(program("benchmark")), f"--endpoints={host}:{port}", "--precise"]
    if server.secure_port is not None:
        certificate = server.data_dir / "fixtures/client/cert.pem"
        command[1:2] = [f"--endpoints=https://{host}:{server.secure_port}", f"--cacert={certificate}"]
        command.append("--insecure-skip-tls-verify")  # it signed itself
    command += [f"--clients={clients}", f"--conns={connections or min(clients, CONNECTIONS_MAX)}"]
    command += [*workload.command, f"{workload.total}={total}"]
    return parse(*run_generator(command, seconds_max=120))


def parse(output: str, cpu_seconds: float) -> Measurement:
    """The last summary that the tool prints; errors fail the run."""
    if "Error distribution" in output:
        raise BenchError(f"not every request was answered well:\n{output[-2000:]}")
    told = {name: float(value) for name, value in _SUMMARY.findall(output)}
    if "Requests/sec" not in told:
        raise BenchError(f"the benchmark tool did not report:\n{output[-2000:]}")
    microseconds = {name: told.get(name, 0.0) * 1e6 for name in ("50%", "90%", "99%", "Slowest")}
    return Measurement(
        operations=round(told["Requests/sec"] * told["Total"]),
        seconds=told["Total"],
        p50=microseconds["50%"],
        p90=microseconds["90%"],
        p99=microseconds["99%"],
        worst=microseconds["Slowest"],
        generator_cores=cpu_seconds / told["Total"],
    )
