"""Real members under a real memory limit."""

import mmap
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.harness.cgroups import child_cgroup, joining_command, own_cgroups
from tests.harness.releases import earlier_command, extract_earlier_version
from tests.harness.servers import Server, cluster_of, lone_member
from tests.harness.tiers import Unavailable

_OOM = "memory.oom_control"
_ON_DISK = "/var/tmp"  # files on a tmpfs would count as the member's memory


@contextmanager
def limited_members(
    count: int, limit_bytes: int, release: str | None, *flags: str
) -> Iterator[tuple[list[Server], Path]]:
    """Yield members that have not started, and the cgroup of the first. A limit of 0 is no limit."""
    with TemporaryDirectory(dir=_ON_DISK) as folder, child_cgroup(_own_group(), _limits(limit_bytes)) as group:
        members = cluster_of("trioetcd", Path(folder), count=count, extra=flags)
        members[0].wrapper = joining_command([group])
        if release is not None:
            command = earlier_command(extract_earlier_version(Path(folder, "release"), release))
            for member in members:
                member.use_program(command)
        try:
            yield members, group
        finally:
            print((group / _OOM).read_text())  # noqa: T201


@contextmanager
def equal_members(count: int, limit_bytes: int, *, separate: int = 0) -> Iterator[list[Server]]:
    """Yield a cluster's members, and then `separate` lone ones. None has started, and each has the limit to itself.

    Fail if the kernel has killed any.
    """
    with TemporaryDirectory(dir=_ON_DISK) as folder, child_cgroup(_own_group(), {}) as parent:
        members = cluster_of("trioetcd", Path(folder), count=count)
        members += [lone_member("trioetcd", Path(folder, f"lone{number}")) for number in range(separate)]
        groups = [parent / f"m{number + 1}" for number in range(len(members))]
        for member, group in zip(members, groups, strict=True):
            group.mkdir()
            for name, value in _limits(limit_bytes).items():
                (group / name).write_text(value)
            member.wrapper = joining_command([group])
        try:
            yield members
        finally:
            killed = [group.name for group in groups if "oom_kill 0" not in (group / _OOM).read_text()]
            assert not killed, f"the kernel has killed {killed}"


def _own_group() -> Path:
    if sys.platform != "linux" or not (parents := [*own_cgroups({"memory"}).values()]):
        raise Unavailable("the check needs cgroup v1, with a writable hierarchy for memory")
    return parents[0]


def _limits(limit_bytes: int) -> dict[str, str]:
    return {"memory.limit_in_bytes": str(limit_bytes or -1), "memory.swappiness": "0"}


def describe_usage(members: list[Server]) -> str:
    return f"{', '.join(str(used_mib(member)) for member in members)} MiB in use"


def used_mib(member: Server) -> int:
    resident, of_files = map(int, Path(f"/proc/{member.pid}/statm").read_text().split()[1:3])
    return (resident - of_files) * mmap.PAGESIZE >> 20
