"""Finds the processes that a child has started, directly or not.

A process `Group` of their own is simpler, but only the terminal's foreground group may read it, and a process can
leave its group. So the table of processes is searched by parent. On Linux, this process also adopts the orphans among
its descendants (PR_SET_CHILD_SUBREAPER in prctl(2)). Elsewhere, an orphan is missed unless a search saw it earlier.

Once this process has died, its orphans belong to `init`. Linux still shows the environment that they inherited.
"""

import ctypes
import os
import subprocess
import sys
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

import trio

_PROC: Final = Path("/proc")
_PR_SET_CHILD_SUBREAPER: Final = 36
_REAP_SECONDS: Final = 1.0


class Process(NamedTuple):
    pid: int
    parent: int = 0
    group: int = 0
    is_zombie: bool = False
    ignored: int = 0
    """The mask of the signals that it ignores, where the platform reports that."""
    started: int = 0
    """Its start time, where the platform reports that. A later process can have the same ID."""

    def ignores(self, number: int) -> bool:
        return bool(self.ignored >> (number - 1) & 1)


class Descendants:
    """A child process and its descendants."""

    def __init__(
        self,
        child: trio.Process,
        unrelated: set[int] | None,
        report: Callable[[Sequence[Process]], None] = lambda _: None,
    ) -> None:
        """`unrelated` are this process's earlier children, or None if it adopts no orphans.

        `report` receives the result of each search.
        """
        self._report = report
        self.child = child
        self._unrelated = unrelated
        self._known: set[tuple[int, int]] = set()

    async def running(self) -> list[Process]:
        """Return the processes that have not exited, with parents before their children."""
        is_child_running = self.child.poll() is None
        table = await trio.to_thread.run_sync(_read_table)
        adopted = set()
        if self._unrelated is not None:
            adopted = {one.pid for one in table if one.parent == os.getpid()} - self._unrelated - {self.child.pid}
        known = {one.pid for one in table if (one.pid, one.started) in self._known}
        found = _with_descendants(known | adopted | ({self.child.pid} if is_child_running else set()), table)
        self._known = {(one.pid, one.started) for one in found}
        for one in found:
            if one.is_zombie and one.pid in adopted:
                with suppress(ChildProcessError):  # a concurrent search was faster
                    os.waitpid(one.pid, os.WNOHANG)  # noqa: ASYNC222 # it does not wait
        if is_child_running and all(one.pid != self.child.pid for one in found):  # the table is unavailable
            found.insert(0, Process(self.child.pid))
        self._report(found)
        # An adopted zombie may have started another process after the table was listed, so it counts once.
        return [one for one in found if not one.is_zombie or one.pid in adopted]

    async def reap_orphans(self) -> None:
        """Remove the adopted processes that have exited, as `init` would. Runs until cancelled."""
        while self._unrelated is not None:
            await trio.sleep(_REAP_SECONDS)
            with suppress(ChildProcessError):  # no child is left
                if os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):  # noqa: ASYNC222 # it does not wait
                    await self.running()


class Survivors:
    """The descendants of a process that has died."""

    def __init__(self, known: Mapping[int, int], variable: bytes) -> None:
        """`known` maps IDs to start times, or to 0 if unknown. Only they inherited the `NAME=VALUE` in `variable`."""
        self._known = known
        self._variable = variable

    async def running(self) -> list[Process]:
        """Return the processes that have not exited, with parents before their children."""
        return await trio.to_thread.run_sync(self._search)

    def _search(self) -> list[Process]:
        table = _read_table()
        roots = {one.pid for one in table if self._known.get(one.pid) in (0, one.started) or self._has_variable(one)}
        found = _with_descendants(roots, table)
        self._known = {one.pid: one.started for one in found}
        return [one for one in found if not one.is_zombie]

    def _has_variable(self, process: Process) -> bool:
        try:
            return _has_proc() and self._variable in (_PROC / str(process.pid) / "environ").read_bytes().split(b"\0")
        except OSError:  # it has exited, or belongs to another user
            return False


class Group:
    """The process group of a child that leads a session of its own. Unlike `Descendants`, it omits daemons."""

    def __init__(self, leader: trio.Process) -> None:
        self._leader = leader
        self._zombies: list[Process] = []

    def has_members(self) -> bool:
        """Once this is False, the group must not be signaled, because its ID can be reused."""
        self._leader.poll()
        try:
            os.killpg(self._leader.pid, 0)
        except ProcessLookupError:
            return False
        except PermissionError:  # the remaining processes belong to another user, as after `sudo`
            pass
        return True

    async def running(self) -> list[Process]:
        """Return the whole group under its negated ID, with which kill(2) reaches every member at once."""
        if not self.has_members():
            return []
        members = [one for one in await trio.to_thread.run_sync(_read_table) if one.group == self._leader.pid]
        # A container may have no `init` that removes zombies. One may have forked after the listing, so it counts once.
        has_exited = members and members == self._zombies
        self._zombies = [one for one in members if one.is_zombie]
        return [] if has_exited else [Process(-self._leader.pid)]


def _with_descendants(roots: set[int], table: Sequence[Process]) -> list[Process]:
    children = defaultdict(list)
    for one in table:
        children[one.parent].append(one)
    found = [one for one in table if one.pid in roots and one.parent not in roots]
    for one in found:  # the list grows
        found += children.pop(one.pid, [])
    return list(dict.fromkeys(found))  # a root can also be the grandchild of another


@asynccontextmanager
async def adopting_orphans() -> AsyncIterator[set[int] | None]:
    """Yield the `unrelated` argument of `Descendants`. A shell's `exec` can leave children, such as `>(tee log)`."""
    if not (_has_proc() and _set_subreaper(is_on=True)):
        yield None
        return
    try:
        yield {one.pid for one in await trio.to_thread.run_sync(_read_table) if one.parent == os.getpid()}
    finally:
        _set_subreaper(is_on=False)


def _set_subreaper(*, is_on: bool) -> bool:
    status: int = ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (is_on, 0, 0, 0)))
    return status == 0


def _has_proc() -> bool:
    """The /proc of another PID namespace would list other numbers."""
    return sys.platform == "linux" and (_PROC / "self").resolve().name == str(os.getpid())


def _read_table() -> list[Process]:
    return [*(_read_proc() if _has_proc() else _read_ps())]


def _read_proc() -> Iterator[Process]:
    """See proc_pid_stat(5). A process whose first thread has exited looks like a zombie, but has further threads."""
    for folder in _PROC.iterdir():
        if folder.name.isdecimal():
            try:
                fields = (folder / "stat").read_bytes().rpartition(b")")[2].split()
            except OSError:  # it has exited, or is hidden from this user
                continue
            is_zombie = fields[0] == b"Z" and int(fields[17]) <= 1
            yield Process(int(folder.name), int(fields[1]), int(fields[2]), is_zombie, int(fields[30]), int(fields[19]))


def _read_ps() -> Iterator[Process]:
    command = ["ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "stat="]
    try:
        listing = subprocess.run(command, capture_output=True, text=True, check=True).stdout  # noqa: S603 # a constant
    except OSError, subprocess.CalledProcessError:  # as on Windows; only the child itself is then known
        return
    for pid, parent, group, state in map(str.split, listing.splitlines()):
        yield Process(int(pid), int(parent), int(group), state.startswith("Z"))
