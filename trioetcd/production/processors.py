"""The processor time that this process may use: its CPU affinity and the quota of its cgroups."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

_CGROUPS: Final = Path("/sys/fs/cgroup")
_MEMBERSHIP: Final = Path("/proc/self/cgroup")


def is_processor_scarce() -> bool:
    """True if there is one processor alone, or a quota, as containers with a limit have."""
    count = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count()
    return count == 1 or has_quota()


def has_quota(*, membership: Path = _MEMBERSHIP, cgroups: Path = _CGROUPS) -> bool:
    """True if a cgroup of this process, or one around it, bounds its processor time.

    Version 2 says so in `cpu.max` ("max 100000" is no bound), version 1 in `cpu.cfs_quota_us` (-1 is none). In a
    container the path may be the host's and not exist there; then the root is the container's own group.
    """
    for line in _read(membership).splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers and "cpu" not in controllers.split(","):
            continue
        root = cgroups / controllers if controllers else cgroups
        group = root / path.lstrip("/")
        while True:
            if _read(group / "cpu.max").partition(" ")[0] not in ("", "max"):
                return True
            if _read(group / "cpu.cfs_quota_us").strip() not in ("", "-1"):
                return True
            if group == root:
                break
            group = group.parent
    return False


def _read(path: Path) -> str:
    """The content of a kernel file; empty if it does not exist."""
    try:
        return path.read_text()
    except OSError:
        return ""
