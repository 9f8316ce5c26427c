"""`trioetcd restore` leaves a snapshot in the data directory, and the member's next start restores it.

The command cannot do that itself, because only the member has its settings, which may be in a unit or a Pod.

    data-dir/restore-in-progress/     appears complete, by a rename; deleting it cancels the restore
        snapshot                      the verified copy
        initial-cluster               the command's flag, or empty
        new/                          the restored member, while the start builds it

No release starts on a directory that has this name in it, so the restore cannot be overlooked. The start exchanges the
files as a conversion does (`in_place.py`). Its commit point renames `restore-in-progress`, so the snapshot is restored
exactly once.
"""

import os
import shlex
import shutil
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from trioetcd.api.standby import Roster
from trioetcd.config import MemberConfig, StartRefused
from trioetcd.config.layout import MEMBER, Layout
from trioetcd.config.member import parse_initial_cluster
from trioetcd.log import Logger
from trioetcd.startup.files.force_new_cluster import write_note
from trioetcd.startup.files.ownership import (
    BEFORE_RESTORE,
    CONVERTED,
    ORIGINAL,
    OWN_NAME,
    PENDING,
    RESTORING,
    check_not_restoring,
    lock_wal,
    needs_conversion,
    owner_of,
    write_owner,
)
from trioetcd.startup.restore.former_data import FormerData, read_former_data
from trioetcd.startup.restore.importing import create_member, import_source
from trioetcd.startup.restore.in_place import commit, separate_wal_dir, staged, swap
from trioetcd.startup.restore.restore import Identity
from trioetcd.startup.restore.restore_progress import Progress
from trioetcd.startup.restore.restored_members import choose_identity
from trioetcd.storage import legacy_snapshots
from trioetcd.storage.disk.filesystem import LOCK_FILE, TEMPORARY_SUFFIX, FileSystem, replace_file
from trioetcd.storage.etcd_files.bolt_format import BoltDamage
from trioetcd.storage.etcd_files.source import open_source, unused
from trioetcd.storage.etcd_files.state import StateDamage, roster_in
from trioetcd.storage.etcd_files.summary import summarize_database
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.members import Member
from trioetcd.storage.mvcc.gaps import SKIPPED_REVISIONS, floor_above
from trioetcd.util import file_checks

GAPS_MAX: Final = 100
"""Reads search the gaps one by one. Only --bump-revision takes a store this far ahead of its snapshot."""

_LISTING: Final = "initial-cluster"
_OURS: Final = (OWN_NAME, "etcd")
_KEPT: Final = (BEFORE_RESTORE, ORIGINAL)
_COPY_BYTES: Final = 1 << 20
_OTHER_WAY: Final = "use `trioetcd utl snapshot restore` with an empty --data-dir"


class Contents(NamedTuple):
    """What an operator recognizes a snapshot by. A file in the former format gives only its revision."""

    revision: int
    keys: int | None = None
    needs_login: bool = False


def leave_snapshot(file: Path, data_dir: Path, filesystem: FileSystem, *, listing: str, check_hash: bool) -> Contents:
    """Verify a snapshot, make it the pending one, and describe it. `listing` is an `--initial-cluster`.

    Raises `StartRefused`, `DirectoryInUse`, and the errors of the disk and of the snapshot's readers.
    """
    _check_not_within_member(data_dir, filesystem)
    if (owner := owner_of(filesystem, data_dir)) not in (None, *_OURS):
        raise StartRefused(f"{data_dir} is the data directory of {owner}: pass the member's --data-dir")
    if owner is None:
        _check_not_around_member(data_dir, filesystem)
    contents = _verify(file, check_hash=check_hash)
    filesystem.make_directory(data_dir)
    with filesystem.lock(data_dir), ExitStack() as stack:
        _give_to_owner(data_dir, data_dir / LOCK_FILE)
        _lock_etcd_database(data_dir, filesystem, stack)
        target, work = data_dir / RESTORING, data_dir / f"{RESTORING}{TEMPORARY_SUFFIX}"
        if file_checks.is_file(target):
            check_not_restoring(filesystem, data_dir)
        _remove(work)
        stack.callback(_remove, work)
        filesystem.make_directory(work)
        _copy(file, work / PENDING.name, filesystem)
        replace_file(filesystem, work / _LISTING, listing.encode())
        _give_to_owner(data_dir, work, work / PENDING.name, work / _LISTING)
        _remove(target)
        filesystem.rename(work, target)
        filesystem.sync_directory(data_dir)
    return contents


def restore_pending(config: MemberConfig, filesystem: FileSystem, log: Logger, *, progress: Progress) -> None:
    """Finish an interrupted exchange, and restore the pending snapshot, if there is either.

    Raises `StartRefused`, and the errors of the disk and of the snapshot's readers.
    """
    data_dir = config.data_dir
    with filesystem.lock(data_dir), ExitStack() as stack:
        if (wal_dir := separate_wal_dir(config.layout, remedy=_OTHER_WAY)) is not None:
            lock_wal(filesystem, wal_dir, stack)
        if filesystem.exists(data_dir / CONVERTED):
            kept = swap(data_dir, wal_dir, filesystem)
            log.warning("finished an interrupted restore; the former data is kept", former=str(kept))
        if filesystem.exists(data_dir / PENDING):
            _lock_etcd_database(data_dir, filesystem, stack)
            identity = _build(config, wal_dir, filesystem, log, progress)
            write_owner(filesystem, data_dir)
            commit(data_dir / RESTORING, filesystem)
            kept = swap(data_dir, wal_dir, filesystem)
            members = ",".join(f"{one.name}={url}" for one in identity.members for url in one.peer_urls)
            log.warning("restored the snapshot; the former data is kept", members=members, former=str(kept))


def _has_member(directory: Path, filesystem: FileSystem) -> bool:
    try:
        return file_checks.is_directory(Layout(directory).member) and owner_of(filesystem, directory) in _OURS
    except PermissionError:  # another user's directory, such as lost+found, is no evidence
        return False


def _check_not_within_member(data_dir: Path, filesystem: FileSystem) -> None:
    for path in (Path(os.path.abspath(data_dir)), file_checks.real_path(data_dir)):  # noqa: PTH100 # `member` may be a symlink
        for folder in (path, *path.parents):
            if folder.name == MEMBER and _has_member(folder.parent, filesystem):
                raise StartRefused(
                    f"{data_dir} is within a member's data directory: pass --data-dir {shlex.quote(str(folder.parent))}"
                )


def _check_not_around_member(data_dir: Path, filesystem: FileSystem) -> None:
    """The member would never find the snapshot. The data that earlier restores and conversions kept does not count."""
    names = sorted(name for name in filesystem.list_directory(data_dir) if not name.startswith(_KEPT))
    if found := [shlex.quote(str(data_dir / name)) for name in names if _has_member(data_dir / name, filesystem)]:
        raise StartRefused(
            f"{data_dir} is not a data directory, but contains one: pass --data-dir {' or '.join(found)}; if the "
            f"member does use {data_dir}, first move the old data out of it"
        )


def _verify(file: Path, *, check_hash: bool) -> Contents:
    if legacy_snapshots.is_former(file):
        return Contents(legacy_snapshots.summarize(file, check_hash=check_hash).revision)
    with open_source(file, check_hash=check_hash) as source:
        summary, auth = summarize_database(file), dict(source.database.items(b"auth"))
        return Contents(summary.revision, summary.total_keys, auth.get(b"authEnabled") == b"\1")


def _lock_etcd_database(data_dir: Path, filesystem: FileSystem, stack: ExitStack) -> None:
    """Refuse a running etcd, which does not take the directory's lock."""
    if needs_conversion(filesystem, data_dir) and filesystem.exists(database := Layout(data_dir).snapshots / "db"):
        stack.enter_context(unused(database))


def _copy(source: Path, target: Path, filesystem: FileSystem) -> None:
    with source.open("rb") as snapshot, closing(filesystem.create(target)) as copy:
        offset = 0
        while data := snapshot.read(_COPY_BYTES):
            copy.write(offset, data)
            offset += len(data)
        copy.sync()


def _give_to_owner(data_dir: Path, *paths: Path) -> None:
    """After `sudo`, the member could not use these files otherwise."""
    owner = data_dir.stat()
    for path in paths:
        with suppress(PermissionError):  # only root may give a file away
            os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)


def _remove(directory: Path) -> None:
    if file_checks.exists(directory):
        shutil.rmtree(directory)


def _build(
    config: MemberConfig, wal_dir: Path | None, filesystem: FileSystem, log: Logger, progress: Progress
) -> Identity:
    work, snapshot = config.data_dir / RESTORING, config.data_dir / PENDING
    former, given = _read_former(config, filesystem, log), parse_initial_cluster((work / _LISTING).read_text())
    log.info("restoring the snapshot that `trioetcd restore` has left", path=str(snapshot))

    choose = partial(choose_identity, config, given, former)

    def skip(machine: StateMachine) -> None:
        if (distance := former.floor - machine.store.revision) > GAPS_MAX * SKIPPED_REVISIONS:
            raise StartRefused(
                f"the former data is too far ahead of the snapshot; {_OTHER_WAY}, and with "
                f"--bump-revision {distance} --mark-compacted"
            )
        machine.store.leave_gap()

    if legacy_snapshots.is_former(snapshot):
        size_bytes = legacy_snapshots.summarize(snapshot, check_hash=False).stream_bytes
        stream, identity = legacy_snapshots.read_stream(snapshot, size_bytes), choose([])
        new = staged(config, work, wal_dir)
        create_member(stream, new, log, replay=skip, progress=progress, size_bytes=size_bytes, identity=identity)
    else:
        with open_source(snapshot, check_hash=False) as source:
            listed = (roster_in(source.database) or Roster()).members
            identity = choose(
                [Member(x.ID, x.name, tuple(x.peerURLs), tuple(x.clientURLs), x.isLearner) for x in listed]
            )
            new = staged(config, work, wal_dir)
            import_source(source, new, log, progress=progress, identity=identity, finish=skip)
    if filesystem.exists(config.layout.force_note):  # a --force-new-cluster that is still in the flags stays spent
        write_note(new, filesystem)
    return identity


def _read_former(config: MemberConfig, filesystem: FileSystem, log: Logger) -> FormerData:
    if needs_conversion(filesystem, config.data_dir):
        try:
            return FormerData(floor=floor_above(summarize_database(config.layout.snapshots / "db").revision))
        except (BoltDamage, StateDamage) as damage:
            log.warning("etcd's database is damaged, so its revisions are unknown", reason=str(damage))
    elif any(map(filesystem.list_directory, (config.layout.member, config.wal_directory))):
        return read_former_data(config.layout, filesystem, log)
    return FormerData()
