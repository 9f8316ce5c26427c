"""Detects CPU limits imposed by affinity or cgroup quotas."""

import os
from pathlib import Path

from trioetcd.production.cgroups import CGROUPS, MEMBERSHIP, groups_of


def is_processor_scarce() -> bool:
    """Return whether the process is limited to one CPU or has a CPU quota."""
    return os.process_cpu_count() == 1 or has_quota()


def has_quota(*, membership: Path = MEMBERSHIP, cgroups: Path = CGROUPS) -> bool:
    """Return whether this process's cgroup or any ancestor has a CPU quota.

    cgroup v2 uses `cpu.max` ("max" means unlimited), and v1 uses `cpu.cfs_quota_us` (-1 means unlimited).
    """
    return any(
        _read(group / "cpu.max").partition(" ")[0] not in ("", "max")
        or _read(group / "cpu.cfs_quota_us").strip() not in ("", "-1")
        for group in groups_of("cpu", _read(membership), cgroups)
    )


def _read(path: Path) -> str:
    """Return a file's contents, or an empty string if it cannot be read."""
    try:
        return path.read_text()
    except OSError:
        return ""
