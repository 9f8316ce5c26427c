"""Finds the cgroups whose limits apply to this process."""

from collections.abc import Iterator
from pathlib import Path
from typing import Final

CGROUPS: Final = Path("/sys/fs/cgroup")
MEMBERSHIP: Final = Path("/proc/self/cgroup")


def groups_of(controller: str, membership: str, cgroups: Path) -> Iterator[Path]:
    """Yield the directories of the process's cgroup and then of its ancestors, given the text of `MEMBERSHIP`.

    Inside a container, the listed path may exist only on the host, in which case the root is the container's own
    cgroup.
    """
    for line in membership.splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers or controller in controllers.split(","):  # v2 lists no controllers
            group = Path(path.lstrip("/"))
            yield from (cgroups / controllers / one for one in (group, *group.parents))
