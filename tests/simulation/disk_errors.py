"""Makes the disk operations of a running member's tasks fail, and checks how the member reacts.

An error is raised wherever the real file system or LevelDB could raise it, in the same form. A fault often spares most
tasks, because the WAL would otherwise stop the member before any other task has seen an error.
"""

import errno
import inspect
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import patch

import trio

from tests.simulation.member import ThreadedMember
from trioetcd.node.errors import STORAGE_FAILURES
from trioetcd.node.supervisor import Supervisor, TaskRole
from trioetcd.storage.engine import EngineDamage, TidyingFailed
from trioetcd.storage.wal.segment import list_segments
from trioetcd.testing.disk import MemoryFile, MemoryFileSystem
from trioetcd.testing.engines import StoredEngine

ENOSPC, EMFILE, EROFS, EIO, ENOENT = errno.ENOSPC, errno.EMFILE, errno.EROFS, errno.EIO, errno.ENOENT
REMEDIES = {
    ENOSPC: "free some space",
    EMFILE: "raise the limit on open files",
    EROFS: "mount the file system read-write",
    EIO: "heck the disk",
    ENOENT: "move its data directory aside",
}

_WRITE, _OPEN, _READ = {ENOSPC, EROFS, EIO}, {EMFILE, EIO}, {EIO}
_ERRORS = {
    MemoryFileSystem: {
        "create": _WRITE | _OPEN,
        "open": _OPEN | {EROFS},
        "list_directory": _OPEN,
        "rename": _WRITE,
        "unlink": {EROFS, EIO},
        "sync_directory": _OPEN,
        "free_bytes": _READ,
        "identify": _READ,
    },
    MemoryFile: {"write": _WRITE, "preallocate": _WRITE, "sync": _WRITE, "read": _READ},
    StoredEngine: {
        "write": _WRITE | _OPEN,
        "barrier": _OPEN,
        "compact": _WRITE | _OPEN,
        "tidy": _OPEN,
        "size_bytes": _OPEN,
        "check_files": _READ,
        "_live": _READ,  # every read of an engine or a view
    },
}
_BUSIEST = ("RaftDriver.run", "WriteBehind.run", "Snapshotter.run")
DISK_TASKS = (
    *_BUSIEST,
    *("Applier.run", "Compactor.run", "WatchCatchUp._run_lane", "LinearizableReads.run", "SnapshotSender.run"),
    *("PeerServer._serve_connection", "ClientListener._serve", "EpollReader._serve", "Pump._write"),
    *("<locals>.serve_call", "Defragmenter.run", "DiskMonitor.run", "DirectoryMonitor.run", "Purge.run"),
    "CorruptionCheck.run",
)
"""The tasks that are known to use the disk. Many do so too rarely to meet an error that they share with the others."""
_WHEN_MISSING = {"exists": False, "identify": None, "list_directory": []}
_TRANSPARENT = {f"tests.simulation.{name}" for name in ("system", "member", "direct", "disk_errors")}


class DiskErrors:
    """One error number on one member's disk. `may_fail` is set only by an error that may stop the member.

    ENOENT hides `missing` from all tasks, while open files keep working. `hit` receives the name of each affected task.
    If `only` names a task, that task gets EIO and the others are spared.
    """

    def __init__(self, member: ThreadedMember, random: Random, hit: Callable[[str], None], only: str | None) -> None:
        self.member = member
        self.number = EIO if only else random.choice([*REMEDIES, EIO])  # only EIO fails reads
        self.damage_found_by: str | None = None
        self._only = only
        self.missing = random.choice([member.config.data_dir, member.config.wal_directory])
        self._random = random
        self._hit = hit
        self._essential_share = random.choice([0, 0.5, 1, 1])
        self._victims = {task: False for task in _BUSIEST if random.random() < 0.75}

    def intercept(self, target: Any, name: str, arguments: tuple[Any, ...]) -> tuple[object] | None:
        """Raise an operation's error, or return its result in a tuple, or None to let it run."""
        if self.number == ENOENT:
            if not (isinstance(target, MemoryFileSystem) and arguments[0].is_relative_to(self.missing)):
                return None
        elif (self.number, name) == (ENOSPC, "free_bytes"):
            return (0,) if self._random.random() < 0.9 else None  # a disk can fill up right after a check
        elif self.number not in _ERRORS[type(target)].get(name, ()):
            return None
        if (found := _supervised_task()) is None:
            return None
        task, role = found
        if self._only:
            self._victims[task] = task == self._only
        if self.number == ENOENT:
            self.member.may_fail = True
            if name in _WHEN_MISSING:
                return (_WHEN_MISSING[name],)
        elif task not in self._victims:
            self._victims[task] = role is TaskRole.ADVISORY or self._random.random() < self._essential_share
        if self.number != ENOENT and not self._victims[task]:
            return None
        if name == "_live" and self._random.random() < 0.5:  # some reads fail halfway
            return None
        error = self._error(target, name, arguments)
        is_failed_sync = name == "sync_directory" and self.number != EMFILE
        if (
            isinstance(error, EngineDamage)
            or is_failed_sync
            or (role is not TaskRole.ADVISORY and name != "size_bytes")
        ):
            self.member.may_fail = True
        if isinstance(error, EngineDamage):
            self.damage_found_by = task
        self._hit(task)
        raise error

    def _error(self, target: Any, name: str, arguments: tuple[Any, ...]) -> Exception:
        path = arguments[0] if isinstance(target, MemoryFileSystem) else target._path
        error = OSError(self.number, os.strerror(self.number), str(path))
        if not isinstance(target, StoredEngine) or name in ("barrier", "size_bytes"):
            return error
        if name == "tidy" or (name, self.number) == ("compact", EMFILE):
            return TidyingFailed(f"cannot list {path}: {error}")
        return EngineDamage(path, f"IO error: {path}/000005.ldb: {error.strerror}")

    def check_exit(self, failure: Exception) -> None:
        """The member must exit with one error, whose single line has the cause and a remedy that works."""
        while isinstance(failure, ExceptionGroup) and len(failure.exceptions) == 1:
            failure = failure.exceptions[0]
        if not isinstance(failure, STORAGE_FAILURES):
            raise failure
        message = str(failure)
        has_cause = str(self.missing) in message if self.number == ENOENT else os.strerror(self.number) in message
        is_data_blamed = self.number not in (EIO, ENOENT) and REMEDIES[ENOENT] in message
        is_right = has_cause and REMEDIES[self.number] in message and not is_data_blamed and "\n" not in message
        assert is_right, f"a member exited with the wrong message: after {errno.errorcode[self.number]}: {message}"


def delete_unneeded_files(member: ThreadedMember) -> None:
    """Delete the WAL segments that await purging, as an operator might on a full disk."""
    filesystem, directory = member.filesystem, member.config.wal_directory
    for name in list_segments(filesystem, directory):
        if name.sequence < member.parts.wal_writer._wal._released:
            for names in (filesystem._names, filesystem._durable_names):
                names.pop(Path(directory, str(name)), None)


def _supervised_task() -> tuple[str, TaskRole] | None:
    """Return the name and role of the member's task that is running, or None during one of the simulator's checks."""
    frame = inspect.currentframe()
    while frame is not None and not (module := frame.f_globals.get("__name__", "")).startswith("trio._core"):
        if module.startswith("tests.") and module not in _TRANSPARENT and frame.f_code.co_name != "wrapper":
            return None
        frame = frame.f_back
    task = current = trio.lowlevel.current_task()
    while getattr(task.coro, "cr_code", None) is not Supervisor._run.__code__:
        if task.parent_nursery is None:
            return None
        task = task.parent_nursery.parent_task
    return ".".join(current.name.split(".")[-2:]), task.coro.cr_frame.f_locals["role"]


def _filesystem_of(target: Any) -> MemoryFileSystem:
    if isinstance(target, StoredEngine):
        return target._folder._filesystem
    return target._fs if isinstance(target, MemoryFile) else target


class Injector:
    """Routes disk operations through the active `DiskErrors`. Without any, operations run unpatched."""

    def __init__(self) -> None:
        self._active: dict[MemoryFileSystem, DiskErrors] = {}
        self._patches = ExitStack()

    @contextmanager
    def injecting(self, errors: DiskErrors) -> Iterator[None]:
        if not self._active:
            for owner, names in _ERRORS.items():
                for name in (*names, *(["exists"] if owner is MemoryFileSystem else [])):
                    self._patches.enter_context(patch.object(owner, name, self._wrap(getattr(owner, name), name)))
        filesystem = errors.member.filesystem
        self._active[filesystem] = errors
        try:
            yield
        finally:
            del self._active[filesystem]
            if not self._active:
                self._patches.close()

    def _wrap(self, original: Callable[..., object], name: str) -> Callable[..., object]:
        def operate(target: Any, *arguments: object, **keywords: object) -> object:
            errors = self._active.get(_filesystem_of(target))
            result = None if errors is None else errors.intercept(target, name, arguments)
            return original(target, *arguments, **keywords) if result is None else result[0]

        return operate
