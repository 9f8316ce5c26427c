"""Both servers take turns at a line, round by round, and the one whose turn it is not is stopped."""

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


class Turns(ABC):
    """Measures groups of lines on both servers. Each group has a cluster of its own of either kind."""

    def __init__(self, groups: list[list[Line]], options: Options) -> None:
        self.groups = groups
        self._options = options

    @abstractmethod
    def cluster(self, kind: str) -> AbstractContextManager[Cluster]:
        """A fresh cluster of a kind of `Options.kinds`, the leader first."""

    @abstractmethod
    def measure_line(self, line: Line, leader: Server, servers: Sequence[Server]) -> Measurement:
        """One measurement, warmed up."""

    def run(self) -> None:
        """All rounds. The order of the two alternates: with puts at one connection whoever came second was 7 % slower.

        Both have their turn at a line within seconds, as the speed of a shared machine changes within minutes. At one
        connection that is not enough, for nothing evens out what befalls a lone request: there each has two turns.
        """
        for number in range(self._options.rounds):
            kinds = self._options.kinds if number % 2 == 0 else self._options.kinds[::-1]
            for lines in self.groups:
                with ExitStack() as stack:
                    clusters = {kind: stack.enter_context(self.cluster(kind)) for kind in kinds}
                    for line in lines:
                        self._take_turn(number, line, clusters)
                        if line.connections == 1:
                            self._take_turn(number, line, dict(reversed(clusters.items())))

    def _take_turn(self, number: int, line: Line, clusters: dict[str, Cluster]) -> None:
        for kind, (_, servers) in clusters.items():
            others = [server.pid for other in clusters.keys() - {kind} for server in clusters[other][1]]
            with _stopped(others):
                leader = wait_leader(servers)  # another than before, perhaps, as they were stopped
                sample = self.measure_line(line, leader, servers)
            wait_until_idle([server.pid for server in servers])
            line.samples[kind].append(sample)
            _say(number, kind, line, sample)


@contextmanager
def _stopped(pids: Sequence[int]) -> Iterator[None]:
    """Let processes do nothing at all meanwhile: even at rest they tick, on a core that others need."""
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def _say(number: int, kind: str, line: Line, sample: Measurement) -> None:
    connections = "" if line.connections is None else f" at {line.connections}"
    print(
        f"round {number + 1}  {kind:8}  {line.workload}{connections}: {sample.rate:,.0f}/s, "
        f"p50 {sample.p50 / 1e3:.2f} ms, p99 {sample.p99 / 1e3:.2f} ms, "
        f"cores: server {sample.server_cores:.2f}, generator {sample.generator_cores:.2f}",
        flush=True,
    )
