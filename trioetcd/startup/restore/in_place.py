"""Converts an etcd data directory in place when a member starts on it.

1. Build the new member in `trioetcd-converting/new`. etcd's files are only read. After a crash the work is discarded,
   because etcd may have run again in the meantime.
2. Lock etcd out, then rename `trioetcd-converting` to `trioetcd-converted`. This is the commit point.
3. Move etcd's `member` into `trioetcd-converted` and the new one into its place. These steps resume after a crash.
4. Rename `trioetcd-converted` to `etcd-original`, which is a complete data directory for etcd.

An etcd that starts before step 2 waits for the lock on its database, and would then accept writes that the copy lacks.
The conversion therefore aborts if it detects such an etcd. It also holds that lock until it finishes, in case one went
undetected.

A separate `--wal-dir` may be a mount point, so it has its own work directory and its files are moved one by one.

`pending_restore.py` uses the same steps, with other names for the first and the last directory.
"""

import shlex
import shutil
from contextlib import ExitStack
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Final

from trioetcd.config import MemberConfig, StartRefused
from trioetcd.config.advice import Command, advise, then
from trioetcd.config.layout import MEMBER, Layout
from trioetcd.log import Logger
from trioetcd.startup.files.ownership import (
    BEFORE_RESTORE,
    CONVERTED,
    ORIGINAL,
    OWNER_FILE,
    PENDING,
    check_not_partial_copy,
    lock_out_etcd,
    lock_wal,
    needs_conversion,
)
from trioetcd.startup.restore.importing import import_source, wal_files
from trioetcd.startup.restore.restore import Identity
from trioetcd.startup.restore.restore_progress import Progress
from trioetcd.storage.disk.filesystem import FileSystem
from trioetcd.storage.etcd_files.membership import members_of, never_had_leader
from trioetcd.storage.etcd_files.source import Source, open_source
from trioetcd.util import file_checks

_CONVERTING: Final = "trioetcd-converting"
_NEW: Final = "new"
_IMPORT_FLAGS: Final = "a new --data-dir and the member's --name, --initial-advertise-peer-urls and --initial-cluster"


def convert(config: MemberConfig, filesystem: FileSystem, log: Logger, *, progress: Progress) -> None:
    """Convert the data directory, or finish an interrupted conversion.

    Raises `StartRefused`, and the errors of the disk and of the readers of etcd's files.
    """
    data_dir = config.data_dir
    with filesystem.lock(data_dir), ExitStack() as locked:
        if not needs_conversion(filesystem, data_dir):  # another process got the lock first
            return
        check_not_partial_copy(filesystem, data_dir)
        sources = [str(data_dir), *([f"--source-wal-dir={config.wal_dir}"] if config.wal_dir else [])]
        remedy = f"use `trioetcd utl import {shlex.join(sources)}` with {_IMPORT_FLAGS}"
        wal_dir = separate_wal_dir(config.layout, remedy=remedy)
        if not file_checks.exists(data_dir / CONVERTED):
            started_ns = _last_etcd_start_ns(data_dir)
            source = locked.enter_context(open_source(data_dir, wal_directory=wal_dir))
            if wal_dir is not None:  # `data_dir` may be a copy, and the original's etcd may still write there
                lock_wal(filesystem, wal_dir, locked)
            _build(source, config, wal_dir, log, progress)
            if _last_etcd_start_ns(data_dir) != started_ns:
                raise StartRefused("etcd was started during the conversion: stop it, and keep it from restarting")
            commit(data_dir / _CONVERTING, filesystem)
        original = swap(data_dir, wal_dir, filesystem)
    log.warning("converted etcd's data directory; the original files are kept", original=str(original))


def separate_wal_dir(paths: Layout, *, remedy: str) -> Path | None:
    """Return the WAL directory if it is outside `member`. Raises `StartRefused` if the files cannot be swapped."""
    given, layout = Layout(paths.data_dir), Layout(file_checks.real_path(paths.data_dir))
    member = layout.member
    for path in (given.member, *(() if paths.wal_flag else (given.wal,)), given.snapshots):
        if file_checks.is_symlink(path) or file_checks.is_mount(path):
            raise StartRefused(f"{path} is a symlink or mount point; {remedy}")
    wal_dir = file_checks.real_path(paths.wal)
    if wal_dir == layout.wal:
        return None
    if wal_dir.is_relative_to(member):
        raise StartRefused(f"--wal-dir is inside {member}; {remedy}")
    return wal_dir


def _last_etcd_start_ns(data_dir: Path) -> int:
    """Return the mtime of `snap`, in which etcd creates and removes a test file before it opens its database."""
    return (Layout(data_dir).snapshots).stat().st_mtime_ns


def _build(source: Source, config: MemberConfig, wal_dir: Path | None, log: Logger, progress: Progress) -> None:
    data_dir = config.data_dir
    identity = _identity(source, config)
    log.info("converting etcd's data directory", data_dir=str(data_dir), size_bytes=source.database.size_bytes)
    import_source(source, staged(config, data_dir / _CONVERTING, wal_dir), log, progress=progress, identity=identity)


def staged(config: MemberConfig, work: Path, wal_dir: Path | None) -> MemberConfig:
    """Return the configuration of the new member in `work`, and remove what an earlier attempt left there."""
    new = replace(config, data_dir=work / _NEW, wal_dir=wal_dir and wal_dir / _CONVERTING / _NEW)
    for leftover in (new.data_dir, new.wal_directory):
        if file_checks.exists(leftover):
            shutil.rmtree(leftover)
    return new


def _identity(source: Source, config: MemberConfig) -> Identity:
    """Keep etcd's IDs and members. Like etcd, an initialized member ignores the `--initial-*` flags."""
    members, own_id = members_of(source), source.log.member_id
    own = [member for member in members if member.id == own_id]
    if not own:
        raise StartRefused(f"member {own_id:x} was removed from its cluster, or never finished joining it")
    if len(members) > 1 and not never_had_leader(source) and not config.force_new_cluster:
        wal = ", with each --wal-dir as member/wal" if config.wal_dir else ""
        raise StartRefused(
            advise(
                f"it belongs to a cluster of {len(members)} members and may lack recent writes. trioetcd cannot join "
                "etcd members",
                then(". ", "Stop every etcd member"),
                then(" and ", f"copy their data directories to each host{wal}"),
                then(
                    ". ",
                    "On each host, run ",
                    Command("trioetcd utl import DIR1 DIR2 ..."),
                    f" with {_IMPORT_FLAGS} (see docs/MIGRATION.md)",
                ),
            )
        )
    return Identity(own_id, source.log.cluster_id, members)


def commit(work: Path, filesystem: FileSystem) -> None:
    """Decide for the member that was built in `work`. From here on, any start completes the `swap`."""
    lock_out_etcd(filesystem, work.parent)
    _move(filesystem, work, work.with_name(CONVERTED))


def swap(data_dir: Path, wal_dir: Path | None, filesystem: FileSystem) -> Path:
    """Swap the old and new files, and return the directory of the old ones. Every step is idempotent."""
    work = data_dir / CONVERTED
    wal_work = wal_dir and wal_dir / _CONVERTING
    kept = BEFORE_RESTORE if file_checks.exists(work / PENDING.name) else ORIGINAL
    if not file_checks.exists(Layout(work).member):
        # Old and new WAL files have the same names. Moving `member` records that all old ones are out of the way.
        if wal_work:
            _move_files(filesystem, wal_work.parent, wal_work)
        _move(filesystem, Layout(data_dir).member, Layout(work).member)
    if wal_work and file_checks.exists(wal_work):
        _move_files(filesystem, wal_work / _NEW, wal_work.parent)
        _keep(filesystem, wal_work, kept)
    for name in (MEMBER, OWNER_FILE):
        if file_checks.exists(work / _NEW / name):
            _move(filesystem, work / _NEW / name, data_dir / name)
    original = _keep(filesystem, work, kept)
    (original / PENDING.name).unlink(missing_ok=True)  # not earlier, because it tells a restore from a conversion
    return original


def unused_name(path: Path) -> Path:
    """Return `path`, with a number appended if it exists."""
    candidates = (path.with_name(f"{path.name}.{number}") if number else path for number in count())
    return next(one for one in candidates if not file_checks.exists(one))


def _keep(filesystem: FileSystem, work: Path, name: str) -> Path:
    if file_checks.exists(work / _NEW):
        shutil.rmtree(work / _NEW)
    original = unused_name(work.with_name(name))
    _move(filesystem, work, original)
    return original


def _move_files(filesystem: FileSystem, source: Path, target: Path) -> None:
    for file in wal_files(source):
        _move(filesystem, file, target / file.name)


def _move(filesystem: FileSystem, source: Path, target: Path) -> None:
    filesystem.rename(source, target)
    filesystem.sync_directory(target.parent)
    filesystem.sync_directory(source.parent)
