"""Interleaves the measurements of both servers, suspending one while the other is measured."""

from __future__ import annotations

import os
import signal
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager

from bench.lines import Line
from bench.measure import Measurement, wait_until_idle
from bench.options import Options
from tests.harness.calls import wait_leader
from tests.harness.servers import Server

Cluster = tuple[Server, list[Server]]


class InterleavedRunner(ABC):
    """Measures groups of lines. Each group gets a fresh cluster of each server."""

    def __init__(self, groups: list[list[Line]], options: Options) -> None:
        self.groups = groups
        self._options = options

    @abstractmethod
    def cluster(self, kind: str) -> AbstractContextManager[Cluster]:
        """Start a cluster of one of `Options.kinds`, and yield its leader and all members."""

    @abstractmethod
    def measure_line(self, line: Line, leader: Server, servers: Sequence[Server]) -> Measurement:
        """Warm up and take one measurement."""

    def run(self) -> None:
        """Run all rounds, alternating the order: the second server measured 7% slower on sequential puts.

        Both servers run a line within seconds of each other, because the speed of a shared machine drifts within
        minutes. Single-connection lines are the noisiest, so they run twice per round.
        """
        for number in range(self._options.rounds):
            kinds = self._options.kinds if number % 2 == 0 else self._options.kinds[::-1]
            for lines in self.groups:
                with ExitStack() as stack:
                    clusters = {kind: stack.enter_context(self.cluster(kind)) for kind in kinds}
                    for line in lines:
                        self._measure_servers(number, line, clusters)
                        if line.connections == 1:
                            self._measure_servers(number, line, dict(reversed(clusters.items())))

    def _measure_servers(self, number: int, line: Line, clusters: dict[str, Cluster]) -> None:
        for kind, (_, servers) in clusters.items():
            others = [server.pid for other in clusters.keys() - {kind} for server in clusters[other][1]]
            with _stopped(others):
                leader = wait_leader(servers)  # Suspending the cluster may have caused an election.
                sample = self.measure_line(line, leader, servers)
            wait_until_idle([server.pid for server in servers])
            line.samples[kind].append(sample)
            _print_progress(number, kind, line, sample)


@contextmanager
def _stopped(pids: Sequence[int]) -> Iterator[None]:
    """Suspend the processes during the block. Even idle members use some CPU for ticks."""
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def _print_progress(number: int, kind: str, line: Line, sample: Measurement) -> None:
    connections = "" if line.connections is None else f" at {line.connections}"
    print(
        f"round {number + 1}  {kind:8}  {line.workload}{connections}: {sample.rate:,.0f}/s, "
        f"p50 {sample.p50 / 1e3:.2f} ms, p99 {sample.p99 / 1e3:.2f} ms, "
        f"cores: server {sample.server_cores:.2f}, generator {sample.generator_cores:.2f}",
        flush=True,
    )
