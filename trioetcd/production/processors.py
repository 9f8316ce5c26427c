"""Detects CPU limits imposed by affinity or cgroup quotas."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

_CGROUPS: Final = Path("/sys/fs/cgroup")
_MEMBERSHIP: Final = Path("/proc/self/cgroup")


def is_processor_scarce() -> bool:
    """Return whether the process is limited to one CPU or has a CPU quota."""
    count = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count()
    return count == 1 or has_quota()


def has_quota(*, membership: Path = _MEMBERSHIP, cgroups: Path = _CGROUPS) -> bool:
    """Return whether this process's cgroup or any ancestor has a CPU quota.

    cgroup v2 uses `cpu.max` ("max" means unlimited), and v1 uses `cpu.cfs_quota_us` (-1 means unlimited). Inside a
    container, the listed path may exist only on the host, in which case the root is the container's own cgroup.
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
    """Return a file's contents, or an empty string if it cannot be read."""
    try:
        return path.read_text()
    except OSError:
        return ""
