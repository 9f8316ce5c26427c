"""Real members under a real memory limit."""

from __future__ import annotations

import mmap
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.harness.cgroups import child_cgroup, joining_command, own_cgroups
from tests.harness.releases import earlier_command, extract_earlier_version
from tests.harness.servers import Server, cluster_of
from tests.harness.tiers import Unavailable

_ON_DISK = "/var/tmp"  # files on a tmpfs would count as the member's memory


@contextmanager
def limited_members(
    count: int, limit_bytes: int, release: str | None, *flags: str
) -> Iterator[tuple[list[Server], Path]]:
    """Yield members that have not started, and the cgroup of the first. A limit of 0 is no limit."""
    if sys.platform != "linux" or not (parents := [*own_cgroups({"memory"}).values()]):
        raise Unavailable("the check needs cgroup v1, with a writable hierarchy for memory")
    limits = {"memory.limit_in_bytes": str(limit_bytes or -1), "memory.swappiness": "0"}
    with TemporaryDirectory(dir=_ON_DISK) as folder, child_cgroup(parents[0], limits) as group:
        members = cluster_of("trioetcd", Path(folder), count=count, extra=flags)
        members[0].wrapper = joining_command([group])
        if release is not None:
            command = earlier_command(extract_earlier_version(Path(folder, "release"), release))
            for member in members:
                member.use_program(command)
        try:
            yield members, group
        finally:
            print((group / "memory.oom_control").read_text())  # noqa: T201


def used_mib(member: Server) -> int:
    resident, of_files = map(int, Path(f"/proc/{member.pid}/statm").read_text().split()[1:3])
    return (resident - of_files) * mmap.PAGESIZE >> 20
