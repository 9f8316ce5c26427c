"""Measures how long a light client waits during each flood, and how fast the flood is when it is alone.

One member has authentication on. One user floods it over plaintext gRPC, from 10 connections, from 100, and from one
with as many calls as those 100. The light client has another user and address, and makes one call at a time.

The wait is the CPU time that the server uses during the call, which depends less on the machine's load than latency.
etcd can use several cores, so its client may have waited less. Linux updates this time once per scheduler tick,
typically 4 ms, so a shorter wait can be reported as zero.
"""

import statistics
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from itertools import product
from pathlib import Path
from typing import Any, Final

import trustme

from bench.clusters import configure
from bench.floods.connections import Connection, GrpcConnection, Poller
from bench.floods.traffic import FLOODS, Flood, Traffic
from bench.measure import BenchError, precise_cpu_seconds, wait_until_idle
from bench.tables import Figures, Labels, Samples, comparisons, table
from tests.harness.certificates import Certificates
from tests.harness.servers import Server, running

SCENARIOS: Final = {f"heavy-{name}": flood for name, flood in FLOODS.items()}
_SHAPES: Final = ((10, 10), (100, 100), (100, 1))
"""The size of a flood, and the connections that carry it."""
_LIGHT_CALLS_MIN: Final = 3
_PAUSE_SECONDS: Final = 0.02
_SCENARIO_SECONDS_MAX: Final = 300


def run_round(scenario: str, kind: str, seconds: float) -> Iterator[Figures]:
    """Yield each shape's figures. The light client calls for a third of `seconds`."""
    with _cells(scenario, kind, _SCENARIO_SECONDS_MAX + 3 * seconds) as cells:
        for connections, cell in cells.items():
            yield {"connections": connections} | cell.run_shared(seconds / 3)


def compare_rates(scenarios: Sequence[str], kinds: Sequence[str], *, seconds: float, turns: int) -> dict[str, Any]:
    """Run each flood alone. The servers alternate, because a host's speed can halve from one minute to the next."""
    samples: Samples = {kind: {} for kind in kinds}
    labels: Labels = {}
    seconds_max = _SCENARIO_SECONDS_MAX * turns + 3 * seconds * len(kinds)
    for scenario in scenarios:
        with ExitStack() as stack:
            cells = {kind: stack.enter_context(_cells(scenario, kind, seconds_max)) for kind in kinds}
            for connections, turn in product(cells[kinds[0]], range(turns)):
                labels[line := f"{scenario} {connections}"] = (scenario, str(connections))
                for kind in kinds[::-1] if turn % 2 else kinds:
                    samples[kind].setdefault(line, []).append(cells[kind][connections].run_alone(seconds / turns))
    return {"settings": {"members": 1, "turns": turns}, "samples": samples, "labels": labels}


def rates_page(result: dict[str, Any]) -> str:
    columns = {"rate": "calls/s", "cpu_us": "CPU µs/call"}
    return comparisons(result["samples"], result["labels"], columns).replace(" callers ", " conns   ")


@contextmanager
def _cells(scenario: str, kind: str, seconds_max: float) -> Iterator[dict[int, _Cell]]:
    """Start a server, and yield a cell for each number of connections."""
    flood, deadline = SCENARIOS[scenario], time.monotonic() + seconds_max

    def wait(urgent: Connection | None) -> None:
        if time.monotonic() > deadline:
            raise BenchError(f"{scenario} did not finish on {kind}")
        poller.serve(_PAUSE_SECONDS, urgent)

    with tempfile.TemporaryDirectory(prefix="bench-floods-") as directory, closing(Poller()) as poller:
        (server,) = configure(kind, 1, Path(directory))
        port = server.client_port
        if flood.needs_handshakes:
            port = Certificates(Path(directory), key_type=trustme.KeyType.RSA).add_tls_port(server)
        with running(server):
            traffic = Traffic(poller, wait)
            traffic.prepare(server.client_port)
            yield {
                connections: _Cell(server, port, traffic, flood, size=size, connections=connections)
                for size, connections in _SHAPES
                if connections == size or not flood.needs_handshakes
            }


class _Cell:
    def __init__(self, server: Server, port: int, traffic: Traffic, flood: Flood, **shape: int) -> None:
        self._pid, self._port, self._traffic, self._flood, self._shape = server.pid, port, traffic, flood, shape

    def _start(self) -> list[Connection]:
        return self._traffic.start(GrpcConnection, self._traffic.heavy(self._port), self._flood, **self._shape)

    def _pass(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            self._traffic.wait(None)

    def run_alone(self, seconds: float) -> Figures:
        """Include the calls that are left at the end. Responses come in bursts, so a fixed period would be inexact."""
        began, cpu_before = time.monotonic(), precise_cpu_seconds(self._pid)
        heavy = self._start()
        self._pass(seconds)
        for connection in heavy:
            connection.is_repeating = False
        for connection in heavy:
            while connection.in_flight:
                self._traffic.wait(None)
        elapsed, cpu = time.monotonic() - began, precise_cpu_seconds(self._pid) - cpu_before
        for connection in heavy:
            connection.close()
        wait_until_idle([self._pid])
        calls, failed = sum(one.succeeded for one in heavy), sum(one.failed for one in heavy)
        if not calls:
            raise BenchError("every call of the flood failed")
        return {"rate": calls / elapsed, "cpu_us": cpu / calls * 1e6, "flood_refused": failed / (calls + failed)}

    def run_shared(self, seconds: float) -> Figures:
        traffic, flood = self._traffic, self._flood
        light = traffic.open(GrpcConnection, traffic.light(self._port), flood.light, is_tls=flood.needs_handshakes)
        heavy, waits = self._start(), []
        self._pass(seconds / 4)
        end = time.monotonic() + seconds
        while len(waits) < _LIGHT_CALLS_MIN or time.monotonic() < end:
            before = precise_cpu_seconds(self._pid)
            traffic.complete(light)
            waits.append((precise_cpu_seconds(self._pid) - before) * 1e3)
            self._pass(_PAUSE_SECONDS)
        for connection in (light, *heavy):
            connection.close()
        wait_until_idle([self._pid])
        return {
            "wait_ms": statistics.median(waits),
            "worst_ms": max(waits),
            "calls": len(waits),
            "refused": light.failed,
        }


def page(samples: dict[str, dict[str, list[Figures]]]) -> str:
    rows = [
        (name, str(connections), kind, *_summary(runs))
        for name, kinds in samples.items()
        for _, connections in _SHAPES
        for kind, all_runs in kinds.items()
        if (runs := [run for run in all_runs if run["connections"] == connections])
    ]
    light = ("light call, CPU ms: median (max)", "refused / light calls")
    return table(("flood", "connections", "server", *light), rows)


def _summary(runs: list[Figures]) -> tuple[str, ...]:
    median = statistics.median(run["wait_ms"] for run in runs)
    return (
        f"{median:,.0f} ({max(run['worst_ms'] for run in runs):,.0f})",
        f"{sum(run['refused'] for run in runs)} / {sum(run['calls'] for run in runs)}",
    )
