"""Real members under a real memory limit."""

import mmap
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.harness.cgroups import child_cgroup, joining_command, memory_limits, oom_kills, parent_cgroups
from tests.harness.releases import earlier_command, extract_earlier_version
from tests.harness.servers import Server, cluster_of, lone_member

_ON_DISK = "/var/tmp"  # files on a tmpfs would count as the member's memory


@contextmanager
def limited_members(
    count: int, limit_bytes: int, release: str | None, *flags: str
) -> Iterator[tuple[list[Server], Path]]:
    """Yield members that have not started, and the cgroup of the first. A limit of 0 is no limit."""
    with TemporaryDirectory(dir=_ON_DISK) as folder, _limited_group(limit_bytes) as group:
        members = cluster_of("trioetcd", Path(folder), count=count, extra=flags)
        members[0].wrapper = joining_command([group])
        if release is not None:
            command = earlier_command(extract_earlier_version(Path(folder, "release"), release))
            for member in members:
                member.use_program(command)
        try:
            yield members, group
        finally:
            print(f"The kernel has killed {oom_kills(group)} processes.")  # noqa: T201


@contextmanager
def equal_members(count: int, limit_bytes: int, *, separate: int = 0) -> Iterator[list[Server]]:
    """Yield a cluster's members, and then `separate` lone ones. None has started, and each has the limit to itself.

    Fail if the kernel has killed any.
    """
    with TemporaryDirectory(dir=_ON_DISK) as folder, ExitStack() as stack:
        members = cluster_of("trioetcd", Path(folder), count=count)
        members += [lone_member("trioetcd", Path(folder, f"lone{number}")) for number in range(separate)]
        groups = [stack.enter_context(_limited_group(limit_bytes)) for _ in members]
        for member, group in zip(members, groups, strict=True):
            member.wrapper = joining_command([group])
        try:
            yield members
        finally:
            killed = [number for number, group in enumerate(groups, 1) if oom_kills(group)]
            assert not killed, f"the kernel has killed members {killed}"


def _limited_group(limit_bytes: int) -> AbstractContextManager[Path]:
    (parent,) = parent_cgroups({"memory"}).values()
    return child_cgroup(parent, memory_limits(limit_bytes))


def describe_usage(members: list[Server]) -> str:
    return f"{', '.join(str(used_mib(member)) for member in members)} MiB in use"


def used_mib(member: Server) -> int:
    resident, of_files = map(int, Path(f"/proc/{member.pid}/statm").read_text().split()[1:3])
    return (resident - of_files) * mmap.PAGESIZE >> 20
