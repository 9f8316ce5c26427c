"""Child groups of this process's own cgroups (v1), whose limits therefore still apply."""

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from tests.harness.calls import wait_for

_CGROUPS = Path("/sys/fs/cgroup")


def own_cgroups(controllers: set[str]) -> dict[str, Path]:
    """Return this process's writable group in each hierarchy, such as `cpu,cpuacct`, with one of the controllers."""
    rows = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    groups = {name: _CGROUPS / name / path[1:] for _, name, path in rows if controllers & set(name.split(","))}
    return {name: group for name, group in groups.items() if os.access(group, os.W_OK)}


def joining_command(groups: Iterable[Path]) -> list[str]:
    """Return a prefix that runs a command in the groups."""
    moves = "".join(f"echo $$ >'{group}/cgroup.procs'; " for group in groups)
    return ["sh", "-ec", f'{moves}exec "$@"', "sh"]


@contextmanager
def child_cgroup(parent: Path, limits: Mapping[str, str]) -> Iterator[Path]:
    """Create a group with those of the limits that its hierarchy has."""
    (group := parent / f"trioetcd-tests-{os.getpid()}").mkdir()
    try:
        inherited = {
            name: (parent / name).read_text() for name in ("cpuset.cpus", "cpuset.mems") if (group / name).exists()
        }
        for name, value in {**inherited, **limits}.items():
            if (group / name).exists():
                (group / name).write_text(value)
        yield group
    finally:
        for inner, _, _ in os.walk(group, topdown=False):
            tasks = Path(inner, "tasks")
            wait_for(lambda tasks=tasks: not tasks.read_text() or None, f"{inner} to be empty", seconds_max=60)
            Path(inner).rmdir()
