"""Simulates CPU contention: a busy process on every CPU, or a container's CPU quota."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from bench.measure import BenchError

QUOTA_CORES: Final = 0.5
_PERIOD_US: Final = 100_000
_NEIGHBOUR: Final = "import signal\nsignal.alarm({seconds})\nwhile True: pass"
_CGROUPS: Final = Path("/sys/fs/cgroup")


@contextmanager
def quiet(pids: Sequence[int]) -> Iterator[None]:
    """Add no contention."""
    yield


@contextmanager
def busy_neighbours(pids: Sequence[int], *, seconds_max: int = 120) -> Iterator[None]:
    """Run a busy loop on every CPU. Each process exits after `seconds_max` even if it is orphaned."""
    with ExitStack() as stack:
        for processor in os.sched_getaffinity(0):
            neighbour = subprocess.Popen([sys.executable, "-c", _NEIGHBOUR.format(seconds=seconds_max)])
            stack.callback(neighbour.wait)
            stack.callback(neighbour.kill)
            os.sched_setaffinity(neighbour.pid, {processor})
        yield


@contextmanager
def quota(pids: Sequence[int], cores: float = QUOTA_CORES) -> Iterator[None]:
    """Limit each process to `cores` in its own cgroup. Requires root and a writable cgroup hierarchy."""
    with ExitStack() as stack:
        for pid in pids:
            stack.enter_context(_quota_of(pid, cores))
        yield


@contextmanager
def _quota_of(pid: int, cores: float) -> Iterator[None]:
    lines = (line.split(":", 2) for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines())
    paths = {controllers: path.lstrip("/") for _, controllers, path in lines}
    is_v1 = "cpu" in paths
    home = _CGROUPS / "cpu" / paths["cpu"] if is_v1 else _CGROUPS / paths[""]
    group = home / f"bench-{pid}"
    microseconds = round(cores * _PERIOD_US)
    try:
        group.mkdir()
        if is_v1:
            (group / "cpu.cfs_period_us").write_text(str(_PERIOD_US))
            (group / "cpu.cfs_quota_us").write_text(str(microseconds))
        else:
            (group / "cpu.max").write_text(f"{microseconds} {_PERIOD_US}")
        (group / "cgroup.procs").write_text(str(pid))
    except OSError as error:
        raise BenchError(f"cannot set a CPU quota under {home}: {error}") from error
    try:
        yield
    finally:
        if Path(f"/proc/{pid}").exists():
            (home / "cgroup.procs").write_text(str(pid))
        group.rmdir()
