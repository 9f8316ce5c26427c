"""Temporary cgroups, on either version.

On version 1, a new group is a child of this process's own. Version 2 allows no limits below a group that has
processes, so there it is a child of the nearest ancestor that passes the controllers on.
"""

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from tempfile import mkdtemp

from tests.harness.calls import wait_for
from tests.harness.tiers import Unavailable, need

_CGROUPS = Path("/sys/fs/cgroup")
UNIFIED = "unified"
"""The name of the only hierarchy of version 2."""


def is_unified() -> bool:
    return (_CGROUPS / "cgroup.controllers").exists()


def parent_cgroups(controllers: set[str]) -> dict[str, Path]:
    """Return the parent for new groups in each hierarchy, such as `cpu,cpuacct`. Raises `Unavailable`."""
    need("cgroups")
    if not _CGROUPS.exists():
        raise Unavailable("this system has no cgroups")
    rows = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    own = {name: _CGROUPS / name / path[1:] for _, name, path in rows}
    wanted = ", ".join(sorted(controllers))
    if is_unified():
        for group in (own[""], *own[""].parents):
            passed_on = group / "cgroup.subtree_control"
            if os.access(passed_on, os.W_OK) and controllers <= set(passed_on.read_text().split()):
                return {UNIFIED: group}
        raise Unavailable(f"no writable cgroup has {wanted}; run this as root in `systemd-run --scope -p Delegate=yes`")
    groups = {name: one for name, one in own.items() if controllers & set(name.split(",")) and os.access(one, os.W_OK)}
    if not controllers <= {controller for name in groups for controller in name.split(",")}:
        raise Unavailable(f"this needs writable cgroup hierarchies for {wanted}")
    return groups


def memory_limits(limit_bytes: int) -> dict[str, str]:
    """Return the settings of both versions for a limit without swap. A limit of 0 is no limit."""
    return {
        "memory.limit_in_bytes": str(limit_bytes or -1),
        "memory.swappiness": "0",
        "memory.max": str(limit_bytes or "max"),
        "memory.swap.max": "0",
    }


def oom_kills(group: Path) -> int:
    events = (group / ("memory.events" if is_unified() else "memory.oom_control")).read_text()
    return int(dict(map(str.split, events.splitlines()))["oom_kill"])


def joining_command(groups: Iterable[Path]) -> list[str]:
    """Return a prefix that runs a command in the groups."""
    moves = "".join(f"echo $$ >'{group}/cgroup.procs'; " for group in groups)
    return ["sh", "-ec", f'{moves}exec "$@"', "sh"]


def namespace_commands(groups: Mapping[str, Path]) -> tuple[list[str], list[str]]:
    """Return two prefixes: one creates a cgroup namespace whose roots are the groups, and one joins its processes.

    On version 2, the processes live below the root, so that the root can pass its controllers on.
    """
    homes = [group / "init" if name == UNIFIED else group for name, group in groups.items()]
    for home in homes:
        home.mkdir(exist_ok=True)
    return [*joining_command(groups.values()), "unshare", "--cgroup", *joining_command(homes)], joining_command(homes)


@contextmanager
def child_cgroup(parent: Path, limits: Mapping[str, str]) -> Iterator[Path]:
    """Create a group with those of the limits that its hierarchy has."""
    (group := Path(mkdtemp(prefix="trioetcd-tests-", dir=parent))).chmod(0o755)
    try:
        names = () if is_unified() else ("cpuset.cpus", "cpuset.mems")  # version 1 starts them empty
        inherited = {name: (parent / name).read_text() for name in names if (group / name).exists()}
        for name, value in {**inherited, **limits}.items():
            if (group / name).exists():
                (group / name).write_text(value)
        yield group
    finally:
        for inner, _, _ in os.walk(group, topdown=False):
            left = Path(inner, "cgroup.threads" if is_unified() else "tasks")
            wait_for(lambda left=left: not left.read_text() or None, f"{inner} to be empty", seconds_max=60)
            Path(inner).rmdir()
