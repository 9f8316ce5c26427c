"""Measurement results, and the CPU, memory and disk use of processes."""

import os
import re
import subprocess
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Self

from tests.harness.calls import wait_for

IDLE_CORES = 0.1
IDLE_POLL_SECONDS = 0.3
IDLE_SECONDS_MAX = 120.0


class BenchError(RuntimeError):
    """A measurement is invalid because a server returned errors or a generator failed."""


@dataclass(frozen=True, kw_only=True)
class Measurement:
    """One run of one workload against one server. Latencies are in microseconds and CPU use is in cores."""

    operations: int
    seconds: float
    p50: float
    p90: float
    p99: float
    worst: float
    generator_cores: float = 0.0
    server_cores: float = 0.0

    @property
    def rate(self) -> float:
        """Operations per second."""
        return self.operations / self.seconds


@dataclass(frozen=True, kw_only=True)
class Usage:
    """The combined resource use of processes. `private_bytes` is resident anonymous memory."""

    cpu_seconds: float
    resident_bytes: int
    private_bytes: int

    @classmethod
    def of(cls, *pids: int) -> Self:
        return cls(
            cpu_seconds=sum(cpu_seconds(pid) for pid in pids),
            resident_bytes=sum(status_bytes(pid, "VmRSS") for pid in pids),
            private_bytes=sum(status_bytes(pid, "RssAnon") for pid in pids),
        )


def percentile(values: Sequence[float], share: float) -> float:
    """Return the quantile `share` (0 to 1) of sorted values."""
    return values[min(len(values) - 1, int(len(values) * share))] if values else 0.0


def cpu_seconds(pid: int) -> float:
    """Return the user plus system time of all threads of a process."""
    return sum(cpu_times(pid))


def precise_cpu_seconds(pid: int) -> float:
    """Like `cpu_seconds`, but not rounded to 10 ms. The clock's ID is the one that `clock_getcpuclockid` returns."""
    return time.clock_gettime(~pid << 3 | 2)


def cpu_times(pid: int) -> tuple[float, float]:
    """Return the user time and the system time of a process, in seconds."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    per_second = os.sysconf("SC_CLK_TCK")
    return int(fields[11]) / per_second, int(fields[12]) / per_second


def run_generator(command: Sequence[str], *, seconds_max: float) -> tuple[str, float]:
    """Run a load generator and return its output and CPU seconds. Raises `BenchError` if it fails."""
    before = _children_cpu_seconds()
    done = subprocess.run(command, capture_output=True, text=True, timeout=seconds_max, check=False)
    if done.returncode:
        raise BenchError(f"{' '.join(command)} failed:\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
    return done.stdout, _children_cpu_seconds() - before


def with_servers(pids: Sequence[int], run: Callable[[], Measurement]) -> Measurement:
    """Take a measurement and add the CPU use of the given server processes."""
    before = Usage.of(*pids).cpu_seconds
    sample = run()
    return replace(sample, server_cores=(Usage.of(*pids).cpu_seconds - before) / sample.seconds)


def _children_cpu_seconds() -> float:
    times = os.times()
    return times.children_user + times.children_system


def wait_until_idle(pids: Sequence[int]) -> None:
    """Wait for background work to finish and flush the page cache, so that neither slows the next measurement."""

    def is_idle() -> bool | None:
        before = Usage.of(*pids).cpu_seconds
        time.sleep(IDLE_POLL_SECONDS)
        return Usage.of(*pids).cpu_seconds - before <= IDLE_CORES * IDLE_POLL_SECONDS or None

    wait_for(is_idle, "the servers to become idle", seconds_max=IDLE_SECONDS_MAX)
    os.sync()


def written_bytes(pids: Sequence[int]) -> int:
    """Return the number of bytes that the processes have written to storage."""
    lines = (line for pid in pids for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith("write_bytes:"))


def disk_bytes(path: Path) -> int:
    """Return the disk space allocated to the files under `path`, including preallocated blocks."""
    return sum(entry.stat().st_blocks * 512 for entry in path.rglob("*") if entry.is_file())


def status_bytes(pid: int, name: str) -> int:
    match = re.search(rf"^{name}:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)
    return int(match[1]) * 1024 if match else 0
