"""Identifies which program owns a data directory, and marks trioetcd's directories with a format file."""

from __future__ import annotations

import shlex
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from trioetcd.config import StartRefused
from trioetcd.config.advice import advise
from trioetcd.config.layout import MEMBER, Layout
from trioetcd.log import Logger
from trioetcd.storage.filesystem import LOCK_FILE, TEMPORARY_SUFFIX, DirectoryInUse, FileSystem, read_file, replace_file

OWNER_FILE: Final = "trioetcd-format"
UNFINISHED_OWNER_FILE: Final = OWNER_FILE + TEMPORARY_SUFFIX
CERTIFICATES: Final = "fixtures"
"""etcd's name for the directory of auto-generated certificates. It may be created before any other data."""
OWN_NAME: Final = "trioetcd"
FORMAT: Final = b"trioetcd data directory, format 1\n"

ETCD_GUARD: Final = "proxy"
"""etcd exits without touching a data directory that contains both `member` and `proxy`."""
RESTORING: Final = "restore-in-progress"
"""This file exists until a restore has finished."""
CONVERTED: Final = "trioetcd-converted"
"""This directory exists while etcd's files are being exchanged for their converted copy."""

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


def check_owner(filesystem: FileSystem, data_dir: Path, log: Logger) -> None:
    """Raise `StartRefused` if the directory holds another program's data, and warn about unrecognized files."""
    if filesystem.exists(data_dir / RESTORING):
        raise StartRefused(
            advise(
                "a restore into {data_dir} is running or did not finish[: ]wait for it[, ]or empty the directory and "
                "repeat it",
                data_dir=data_dir,
            )
        )
    owner = owner_of(filesystem, data_dir)
    if owner == OWN_NAME:
        if filesystem.exists(data_dir / OWNER_FILE):
            _check_format(filesystem, data_dir / OWNER_FILE)
        return
    if owner is not None:
        hint = "; 'trioetcd utl import' can import it" if owner == "etcd" else ""
        raise StartRefused(f"{data_dir} is the data directory of {owner}: give this member another --data-dir{hint}")
    names = set(filesystem.list_directory(data_dir)) - _PART_OF_A_VOLUME
    if foreign := sorted(names - {LOCK_FILE, CERTIFICATES, MEMBER, UNFINISHED_OWNER_FILE}):
        log.warning(
            "the data directory contains files that are not trioetcd's; ignoring them",
            count=len(foreign),
            files=foreign[:_NAMED_IN_LOG_MAX],
        )


def owner_of(filesystem: FileSystem, data_dir: Path) -> str | None:
    """Return the name of the program that owns the directory, or None if it is not recognized."""
    names = set(filesystem.list_directory(data_dir))
    if needs_conversion(filesystem, data_dir):
        return "etcd"
    if OWNER_FILE in names or filesystem.exists(Layout(data_dir).database):  # restore scripts move only `member`
        return OWN_NAME
    if "proxy" in names or any(map(filesystem.exists, (Layout(data_dir).snapshots, Layout(data_dir).wal))):
        return "etcd"
    return next((owner for name, owner in _DATA_OF_OTHERS.items() if name in names), None)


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
                "WAL directory {wal_dir} is in use by process {holder}[: ]give each data directory its own --wal-dir"
                "[. ]To run a copy of a member, copy its WAL directory too",
                wal_dir=wal_dir,
                holder=error.holder or "unknown",
            )
        ) from error


def check_not_truncated_by_etcd(filesystem: FileSystem, wal_dir: Path) -> None:
    """Raise `StartRefused` if etcd has emptied a WAL segment, and name etcd's backup of that segment."""
    for name in filesystem.list_directory(wal_dir):
        copy, segment = wal_dir / name, wal_dir / name.removesuffix(".broken")
        if name.endswith(".wal.broken") and filesystem.exists(segment) and not read_file(filesystem, segment, 1):
            raise StartRefused(
                advise(
                    "etcd was started on this data directory and truncated {segment.name}. The data is in {name}[: ]"
                    "stop etcd[, then ]run `{command}`",
                    segment=segment,
                    name=name,
                    command=shlex.join(["mv", str(copy), str(segment)]),
                )
            )


def is_empty(filesystem: FileSystem, directory: Path) -> bool:
    """Return whether the directory is missing or contains no data."""
    return not set(filesystem.list_directory(directory)) - _PART_OF_A_VOLUME - {LOCK_FILE}


def write_owner(filesystem: FileSystem, data_dir: Path) -> None:
    """Durably write the format file. This must precede all other data in the directory."""
    if not filesystem.exists(data_dir / OWNER_FILE):
        replace_file(filesystem, data_dir / OWNER_FILE, FORMAT)


def _check_format(filesystem: FileSystem, path: Path) -> None:
    found = read_file(filesystem, path, 4 * len(FORMAT))
    if found not in (FORMAT, b""):  # releases before 0.4.0 left it empty if a crash interrupted its creation
        raise StartRefused(
            f"{path} contains {found.decode(errors='replace').strip()!r}, but this version reads "
            f"{FORMAT.decode().strip()!r}: start the version of trioetcd that wrote the directory"
        )
