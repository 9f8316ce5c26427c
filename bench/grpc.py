"""Runs etcd's own gRPC benchmark tool against both servers.

Each client is a goroutine in a closed loop. The tool can use more CPU per request than the server, so the table also
shows the generator's CPU use.
"""

from __future__ import annotations

import re
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from bench.clusters import cluster
from bench.interleaving import Cluster, InterleavedRunner
from bench.lines import Line, lines_table, meanings
from bench.measure import BenchError, Measurement, run_generator, with_servers
from bench.options import Options
from bench.requests import VALUE_BYTES, b64, present_key
from tests.harness.calls import call
from tests.harness.certificates import Certificates
from tests.harness.programs import program
from tests.harness.servers import Server

CLIENTS = (1, 100, 1000)
CONNECTIONS_MAX = 100
WATCHERS = 100
REQUESTS_MIN = 200  # The tool reports no p99 for very short runs.
_SUMMARY = re.compile(r"^\s+(Total|Slowest|Requests/sec|50%|90%|99%)(?: in)?:?\s+([0-9.e+-]+)", re.MULTILINE)


@dataclass(frozen=True, kw_only=True)
class Workload:
    """A subcommand of the tool. `total` is its flag for the request count; one request is `each` operations."""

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
        what=f"events from unthrottled puts, {WATCHERS} watchers, one per stream",
        command=("watch", f"--streams={WATCHERS}", "--watch-per-stream=1"),
        total="--put-total",
        each=WATCHERS,
        clients=(4,),
    ),
}


class Section(NamedTuple):
    """A cluster configuration and the heading of its table."""

    name: str
    title: str
    members: int = 1
    is_secure: bool = False
    has_watch: bool = False


SECTIONS = (
    Section("members-1", "One member", has_watch=True),
    Section("tls", "One member, mutual TLS, separate gRPC port", is_secure=True),
    Section("members-3", "Three members, through the leader", members=3),
)


def measure(options: Options) -> dict[str, Any]:
    results: dict[str, Any] = {"settings": {"seconds": options.seconds, "rounds": options.rounds}}
    for section in SECTIONS:
        names = tuple(WORKLOADS) if section.has_watch else ("put", "range")
        lines = [
            Line(name, WORKLOADS[name].what, clients)
            for name in names
            if not options.workloads or name in options.workloads
            for clients in options.connections or WORKLOADS[name].clients
        ]
        with tempfile.TemporaryDirectory() as folder:
            GrpcRunner(lines, section, options, Path(folder)).run()
        results[section.name] = [line.to_json() for line in lines]
    return results


def page(results: dict[str, Any]) -> str:
    sections, measured = [], []
    for section in SECTIONS:
        lines = [Line.from_json(line) for line in results[section.name]]
        if lines:
            sections.append(f"{section.title}:\n\n{lines_table(lines)}")
            measured += lines
    return "\n\n".join((*sections, meanings(measured)))


class GrpcRunner(InterleavedRunner):
    def __init__(self, lines: list[Line], section: Section, options: Options, folder: Path) -> None:
        super().__init__([lines], options)
        self._members = section.members
        self._certificates = Certificates(folder) if section.is_secure else None

    @contextmanager
    def cluster(self, kind: str) -> Iterator[Cluster]:
        with cluster(kind, self._members, filled=False, certificates=self._certificates) as (leader, servers):
            call(leader, "/v3/kv/put", {"key": b64(present_key(0)), "value": b64(Random(0).randbytes(VALUE_BYTES))})
            yield leader, servers

    def measure_line(self, line: Line, leader: Server, servers: Sequence[Server]) -> Measurement:
        """Measure after a warm-up that estimates how many requests fit into the configured time."""
        workload, clients = WORKLOADS[line.workload], line.connections or 1
        send = partial(run, leader, workload, clients=clients, certificates=self._certificates)
        warm = send(total=10 * clients + 500)
        total = max(REQUESTS_MIN, int(warm.rate * self._options.seconds / workload.each))
        pids = [server.pid for server in servers]
        return with_servers(pids, lambda: send(total=total))


def run(
    server: Server,
    workload: Workload,
    *,
    clients: int,
    total: int,
    connections: int | None = None,
    certificates: Certificates | None = None,
) -> Measurement:
    """Run the tool once with `total` requests, or `total` puts for a watch workload.

    By default each client has its own connection, up to `CONNECTIONS_MAX`.
    """
    command = [str(program("benchmark")), f"--endpoints={server.client_url}", "--precise"]
    if certificates is not None:
        command += [f"--cacert={certificates.ca}", f"--cert={certificates.certificate}", f"--key={certificates.key}"]
    command += [f"--clients={clients}", f"--conns={connections or min(clients, CONNECTIONS_MAX)}"]
    command += [*workload.command, f"{workload.total}={total}"]
    return parse(*run_generator(command, seconds_max=120))


def parse(output: str, cpu_seconds: float) -> Measurement:
    """Parse the tool's last summary. Raises `BenchError` if any request failed."""
    if "Error distribution" in output:
        raise BenchError(f"requests failed:\n{output[-2000:]}")
    results = {name: float(value) for name, value in _SUMMARY.findall(output)}
    if "Requests/sec" not in results:
        raise BenchError(f"the benchmark tool did not report a result:\n{output[-2000:]}")
    microseconds = {name: results.get(name, 0.0) * 1e6 for name in ("50%", "90%", "99%", "Slowest")}
    return Measurement(
        operations=round(results["Requests/sec"] * results["Total"]),
        seconds=results["Total"],
        p50=microseconds["50%"],
        p90=microseconds["90%"],
        p99=microseconds["99%"],
        worst=microseconds["Slowest"],
        generator_cores=cpu_seconds / results["Total"],
    )
