"""Generates HTTP load with `wrk`, which can saturate either server from one core."""

from __future__ import annotations

import re
import shutil
import tempfile
from collections.abc import Sequence
from pathlib import Path

from bench.measure import BenchError, Measurement, run_generator

SCRIPT = Path(__file__).parent / "wrk" / "replay.lua"


def available() -> bool:
    return shutil.which("wrk") is not None


def write_requests(requests: Sequence[bytes], path: Path) -> None:
    """Write the length-prefixed file that replay.lua reads."""
    path.write_bytes(b"".join(b"%d\n%s" % (len(request), request) for request in requests))


def run(address: tuple[str, int], requests: Sequence[bytes], *, connections: int, seconds: float) -> Measurement:
    """Replay the requests in a loop for `seconds`."""
    with tempfile.NamedTemporaryFile(suffix=".requests") as file:
        write_requests(requests, Path(file.name))
        command = ["wrk", "-t1", f"-c{connections}", f"-d{max(1, round(seconds))}s", f"-s{SCRIPT}"]
        command += [f"http://{address[0]}:{address[1]}", "--", file.name]
        return parse(*run_generator(command, seconds_max=seconds + 30))


def parse(output: str, cpu_seconds: float) -> Measurement:
    """Parse the result line of replay.lua. Raises `BenchError` if any request failed."""
    match = re.search(r"^RESULT (.*)$", output, re.MULTILINE)
    if match is None:
        raise BenchError(f"wrk did not report a result:\n{output[-2000:]}")
    fields = {name: int(value) for name, _, value in (part.partition("=") for part in match[1].split())}
    errors = {name: fields[name] for name in ("connect", "read", "write", "status", "timeout") if fields[name]}
    if errors or not fields["requests"]:
        raise BenchError(f"requests failed: {errors or 'no responses'}")
    seconds = fields["microseconds"] / 1e6
    return Measurement(
        operations=fields["requests"],
        seconds=seconds,
        p50=fields["p50"],
        p90=fields["p90"],
        p99=fields["p99"],
        worst=fields["max"],
        generator_cores=cpu_seconds / seconds,
    )
