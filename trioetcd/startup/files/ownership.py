"""Identifies which program owns a data directory, and marks trioetcd's directories with a format file."""

import re
import shlex
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from trioetcd.config import StartRefused, how_to_copy, how_to_replace
from trioetcd.config.advice import Command, advise, then
from trioetcd.config.layout import MEMBER, Layout
from trioetcd.log import Logger
from trioetcd.storage.disk.filesystem import (
    LOCK_FILE,
    TEMPORARY_SUFFIX,
    DirectoryInUse,
    FileSystem,
    read_file,
    replace_file,
)
from trioetcd.storage.snapshots import has_snapshot_file
from trioetcd.storage.wal.reading import has_segment
from trioetcd.util import file_checks

OWNER_FILE: Final = "trioetcd-format"
UNFINISHED_OWNER_FILE: Final = OWNER_FILE + TEMPORARY_SUFFIX
CERTIFICATES: Final = "fixtures"
"""etcd's name for the directory of auto-generated certificates. It may be created before any other data."""
OWN_NAME: Final = "trioetcd"
FORMAT: Final = b"trioetcd data directory, format 1\n"

ETCD_GUARD: Final = "proxy"
"""etcd exits without touching a data directory that contains both `member` and `proxy`."""
RESTORING: Final = "restore-in-progress"
"""This exists until a restore has finished: a file for `utl`, and a directory for `trioetcd restore`."""
PENDING: Final = Path(RESTORING, "snapshot")
"""The snapshot that the next start will restore (`startup/restore/pending_restore.py`)."""
CONVERTED: Final = "trioetcd-converted"
"""This directory exists while the files are being exchanged for converted or restored ones."""
ORIGINAL: Final = "etcd-original"
"""A conversion keeps etcd's files in this directory. Later conversions append a number to its name."""
BEFORE_RESTORE: Final = "before-restore"
"""Likewise for the files that a restore has replaced."""
_ORIGINAL_NAME: Final = re.compile(rf"({ORIGINAL}|{BEFORE_RESTORE})(\.[0-9]+)?")

_PART_OF_A_VOLUME: Final = frozenset({"lost+found"})
"""Entries in the root of a new file system, which do not count as data."""

_DATA_OF_OTHERS: Final = {
    "PG_VERSION": "PostgreSQL",
    "ibdata1": "MySQL",
    "WiredTiger": "MongoDB",
    "version-2": "ZooKeeper",
    "raft": "Consul",
}
"""Maps characteristic file names to the programs that create them."""

_NAMED_IN_LOG_MAX: Final = 10


def check_owner(filesystem: FileSystem, data_dir: Path, log: Logger, *, may_be_partial: bool = False) -> None:
    """Raise `StartRefused` if the directory holds another program's data, and warn about unrecognized files.

    `may_be_partial` accepts a partial copy, from which data can be salvaged, but on which no member may start.
    """
    check_not_restoring(filesystem, data_dir)
    owner = (owner_of if may_be_partial else _owner_by_names)(filesystem, data_dir)
    if owner == "etcd":
        check_not_partial_copy(filesystem, data_dir)
    if owner == OWN_NAME:
        if filesystem.exists(data_dir / OWNER_FILE):
            _check_format(filesystem, data_dir / OWNER_FILE)
        return
    if owner is not None:
        raise StartRefused(f"{data_dir} is the data directory of {owner}: give this member another --data-dir")
    names = set(filesystem.list_directory(data_dir)) - _PART_OF_A_VOLUME
    if foreign := sorted(names - {LOCK_FILE, CERTIFICATES, MEMBER, UNFINISHED_OWNER_FILE}):
        log.warning(
            "the data directory contains files that are not trioetcd's; ignoring them",
            count=len(foreign),
            files=foreign[:_NAMED_IN_LOG_MAX],
        )


def check_not_restoring(filesystem: FileSystem, data_dir: Path) -> None:
    """Raise `StartRefused` if a restore is pending or unfinished. Only a start completes one (`startup/steps.py`)."""
    if awaits_restore(filesystem, data_dir):
        steps = advise(
            f"a snapshot is waiting to be restored in {data_dir}",
            then(
                ". ", "To restore it, start the member once with ", Command("trioetcd serve", "--data-dir DATA-DIR ...")
            ),
        )
        if filesystem.exists(data_dir / PENDING):
            steps = advise(steps, then(". ", how_to_cancel_restore(data_dir)))
        raise StartRefused(steps)
    if not filesystem.exists(data_dir / RESTORING):
        return
    if file_checks.is_directory(data_dir / RESTORING):
        raise StartRefused(
            advise(
                f"{data_dir / RESTORING} has no snapshot",
                then(". ", "To restore one, repeat ", Command("trioetcd restore")),
                then(". ", how_to_cancel_restore(data_dir)),
            )
        )
    raise StartRefused(
        advise(
            f"a restore into {data_dir} is running or did not finish",
            then(": ", "wait for it"),
            then(", ", "or empty the directory and repeat it"),
        )
    )


def awaits_restore(filesystem: FileSystem, data_dir: Path) -> bool:
    """Return whether `trioetcd restore` has left a snapshot that is not completely in place yet."""
    return filesystem.exists(data_dir / PENDING) or filesystem.exists(data_dir / CONVERTED / PENDING.name)


def how_to_cancel_restore(data_dir: Path) -> str:
    return advise("To cancel the restore, run ", Command(shlex.join(["rm", "-r", str(data_dir / RESTORING)])))


def owner_of(filesystem: FileSystem, data_dir: Path) -> str | None:
    """Return the name of the program that owns the directory, or None if it is not recognized."""
    owner = _owner_by_names(filesystem, data_dir)
    return OWN_NAME if owner == "etcd" and _is_partial_copy(filesystem, data_dir) else owner


def _owner_by_names(filesystem: FileSystem, data_dir: Path) -> str | None:
    names = set(filesystem.list_directory(data_dir))
    if needs_conversion(filesystem, data_dir):
        return "etcd"
    if OWNER_FILE in names or filesystem.exists(Layout(data_dir).database):  # restore scripts move only `member`
        return OWN_NAME
    if "proxy" in names or any(map(filesystem.exists, (Layout(data_dir).snapshots, Layout(data_dir).wal))):
        return "etcd"
    return next((owner for name, owner in _DATA_OF_OTHERS.items() if name in names), None)


def check_not_partial_copy(filesystem: FileSystem, data_dir: Path) -> None:
    """Raise `StartRefused` if a directory that looks like etcd's is ours without its database.

    Scripts for etcd produce such a copy, because they know only `member/snap` and `member/wal`.
    """
    if _is_partial_copy(filesystem, data_dir):
        layout = Layout(data_dir)
        missing = [path for path in (layout.database, layout.snapshots, layout.wal) if not filesystem.exists(path)]
        raise StartRefused(
            advise(
                f"{data_dir} is only part of a trioetcd data directory: it lacks "
                f"{', '.join(str(path.relative_to(data_dir)) for path in missing)}",
                then(". ", how_to_copy()),
                then(". ", "If no member has the data, restore a snapshot into an empty directory"),
                then("; ", "or, ", how_to_replace("MEMBER")),
            )
        )


def _is_partial_copy(filesystem: FileSystem, data_dir: Path) -> bool:
    layout = Layout(data_dir)
    etcd_database = file_checks.status_of(layout.snapshots / "db")  # an empty one was created to satisfy a script
    if (etcd_database is not None and etcd_database.st_size) or filesystem.exists(data_dir / CONVERTED):
        return False
    if not filesystem.exists(layout.member):
        return _is_guard(filesystem, data_dir / ETCD_GUARD)
    return (
        filesystem.exists(layout.directory_id)
        or has_snapshot_file(filesystem, layout.snapshots)
        or has_segment(filesystem, layout.wal)
    )


def _is_guard(filesystem: FileSystem, path: Path) -> bool:
    """Etcd's v2 proxy keeps a file in a directory of the same name."""
    return file_checks.is_directory(path) and not file_checks.is_symlink(path) and not filesystem.list_directory(path)


def needs_conversion(filesystem: FileSystem, data_dir: Path) -> bool:
    """True if the directory holds etcd's data, or its conversion was interrupted.

    The format file does not decide this, because restore scripts often replace only `member`.
    """
    member = Layout(data_dir).member
    return filesystem.exists(data_dir / CONVERTED) or (
        filesystem.exists(Layout(data_dir).snapshots / "db")
        and not any(name.startswith("db") for name in filesystem.list_directory(member))
    )


def lock_out_etcd(filesystem: FileSystem, data_dir: Path) -> None:
    """Keep etcd from starting on this directory. It would mistake our WAL for a damaged one and truncate it."""
    filesystem.make_directory(Layout(data_dir).member)
    filesystem.make_directory(data_dir / ETCD_GUARD)


def lock_wal(filesystem: FileSystem, wal_dir: Path, stack: ExitStack) -> None:
    """Lock a WAL directory until `stack` closes, or raise `StartRefused`.

    The data directory's lock is not enough: a copy of that directory leads to the same WAL, by a flag or a symlink.
    """
    try:
        stack.enter_context(filesystem.lock_wal(wal_dir))
    except DirectoryInUse as error:
        raise StartRefused(
            advise(
                f"WAL directory {wal_dir} is in use by process {error.holder or 'unknown'}",
                then(": ", "give each data directory its own --wal-dir"),
                then(". ", "To run a copy of a member, copy its WAL directory too"),
            )
        ) from error


def check_not_truncated_by_etcd(filesystem: FileSystem, wal_dir: Path) -> None:
    """Raise `StartRefused` if etcd has emptied a WAL segment, and name etcd's backup of that segment."""
    for name in filesystem.list_directory(wal_dir):
        copy, segment = wal_dir / name, wal_dir / name.removesuffix(".broken")
        if name.endswith(".wal.broken") and filesystem.exists(segment) and not read_file(filesystem, segment, 1):
            raise StartRefused(
                advise(
                    f"etcd was started on this data directory and truncated {segment.name}. The data is in {name}",
                    then(": ", "stop etcd"),
                    then(", then ", "run ", Command(shlex.join(["mv", str(copy), str(segment)]))),
                )
            )


def is_empty(filesystem: FileSystem, directory: Path) -> bool:
    """Return whether the directory is missing or contains no data. Restore scripts remove only `member`."""
    names = set(filesystem.list_directory(directory)) - _PART_OF_A_VOLUME - {LOCK_FILE}
    names -= {name for name in names if _ORIGINAL_NAME.fullmatch(name) and file_checks.is_directory(directory / name)}
    if names - {OWNER_FILE, ETCD_GUARD} or filesystem.exists(Layout(directory).member):
        return False
    if OWNER_FILE in names and _read_format(filesystem, directory / OWNER_FILE) != FORMAT:
        return False  # the file would stay, and mislabel the new data
    return ETCD_GUARD not in names or _is_guard(filesystem, directory / ETCD_GUARD)


def write_owner(filesystem: FileSystem, data_dir: Path) -> None:
    """Durably write the format file. This must precede all other data in the directory."""
    if not filesystem.exists(data_dir / OWNER_FILE):
        replace_file(filesystem, data_dir / OWNER_FILE, FORMAT)


def _read_format(filesystem: FileSystem, path: Path) -> bytes:
    """Releases before 0.4.0 left the file empty if a crash interrupted its creation."""
    return read_file(filesystem, path, 4 * len(FORMAT)) or FORMAT


def _check_format(filesystem: FileSystem, path: Path) -> None:
    if (found := _read_format(filesystem, path)) != FORMAT:
        raise StartRefused(
            f"{path} contains {found.decode(errors='replace').strip()!r}, but this version reads "
            f"{FORMAT.decode().strip()!r}: start the version of trioetcd that wrote the directory"
        )
