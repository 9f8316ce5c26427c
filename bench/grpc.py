"""Runs etcd's own gRPC benchmark tool, in which each client is a goroutine in a closed loop."""

import re
from collections.abc import Sequence

from bench.measure import BenchError, Measurement, run_generator
from tests.harness.programs import program
from tests.harness.servers import Server

_SUMMARY = re.compile(r"^\s+(Total|Slowest|Requests/sec|50%|90%|99%)(?: in)?:?\s+([0-9.e+-]+)", re.MULTILINE)


def run(server: Server, arguments: Sequence[str], *, clients: int, total: int) -> Measurement:
    """Send `total` requests on one connection. `arguments` begin with the tool's subcommand."""
    flags = [f"--endpoints={server.client_url}", "--precise", f"--clients={clients}", "--conns=1"]
    return parse(*run_generator([str(program("benchmark")), *flags, *arguments, f"--total={total}"], seconds_max=120))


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
