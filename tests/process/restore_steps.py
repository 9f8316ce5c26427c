"""Interrupts `trioetcd restore`, and the start that completes it, before each change of a name and each sync."""

import multiprocessing
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import Enum
from itertools import count
from pathlib import Path

import pytest

from trioetcd.cli.files.stopped import stopped_member
from trioetcd.config import MemberConfig
from trioetcd.log import null_logger
from trioetcd.startup.exchanging import complete_restore
from trioetcd.startup.files.ownership import RESTORING, awaits_restore
from trioetcd.startup.restore.pending_restore import leave_snapshot
from trioetcd.storage.disk import syscalls
from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.storage.mvcc.gaps import SKIPPED_REVISIONS

_STEPS = {os: ("replace", "rename", "unlink", "rmdir", "mkdir"), syscalls: ("sync_all", "sync_data")}


class Phase(Enum):
    """The values are exit codes."""

    COMMAND = 10
    START = 11
    DONE = 0


@contextmanager
def before_each_step(interrupt: Callable[[], None]) -> Iterator[None]:
    def interrupted(step):
        def run(*arguments, **options):
            interrupt()
            return step(*arguments, **options)

        return run

    with pytest.MonkeyPatch.context() as patch:
        for module, names in _STEPS.items():
            for name in names:
                patch.setattr(module, name, interrupted(getattr(module, name)))
        yield


def restore(snapshot: Path, config: MemberConfig, on_pending: Callable[[], None] = lambda: None) -> None:
    leave_snapshot(snapshot, config.data_dir, OsFileSystem(), listing="", check_hash=True)
    on_pending()
    complete_restore(config, OsFileSystem(), null_logger())


def _restore_and_exit(snapshot: Path, config: MemberConfig, steps: int) -> None:
    def count_down() -> None:
        if next(numbers) == steps:
            os._exit(phases[-1].value)

    numbers, phases = count(), [Phase.COMMAND]
    with before_each_step(count_down):
        restore(snapshot, config, lambda: phases.append(Phase.START))


def restore_until_killed(snapshot: Path, config: MemberConfig, steps: int) -> Phase:
    """Restore in a child process that exits without any cleanup after that many steps, and return how far it got."""
    # A fork of this process would wait forever for LevelDB's background thread, if this one has started it.
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([__name__])
    child = context.Process(target=_restore_and_exit, args=(snapshot, config, steps))
    child.start()
    child.join()
    return Phase(child.exitcode)


def contents(data_dir: Path, wal_dir: Path | None) -> tuple[int, bytes]:
    """Verify a stopped member's files, and return its revision and the value of `a`."""
    member = stopped_member(data_dir, wal_dir)
    with member.held():
        assert not [one.fault for one in member.check() if one.fault]
        with member.open_newest_state() as machine:
            return machine.store.revision, machine.store.get(b"a").value


def outcome_of(config: MemberConfig, *, cancels: bool) -> str:
    """Continue after an interruption. The snapshot has `a=saved` at revision 2, and the member `a=later` at 3."""
    data_dir, wal_dir, former = config.data_dir, config.wal_dir, (3, b"later")
    if cancels and (data_dir / RESTORING).exists():
        shutil.rmtree(data_dir / RESTORING)
    if awaits_restore(OsFileSystem(), data_dir):
        complete_restore(config, OsFileSystem(), null_logger())
    if (found := contents(data_dir, wal_dir)) == former:
        return "former"
    assert found == (2 + SKIPPED_REVISIONS, b"saved")
    assert contents(data_dir / "before-restore", wal_dir and wal_dir / "before-restore") == former
    assert not (data_dir / "before-restore.1").exists(), "the snapshot was restored twice"
    return "restored"
