"""Data from etcd: a snapshot, a copy of the database, or the data directory of a stopped member."""

import errno
import re
from collections.abc import Container, Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple

from trioetcd.storage.disk import syscalls
from trioetcd.storage.etcd_files.bolt_format import BoltDamage
from trioetcd.storage.etcd_files.bolt_reader import BoltReader
from trioetcd.storage.etcd_files.raft_log import RaftLog, RaftLogDamage, RaftLogGap, begins_with_first_entry, read_log
from trioetcd.storage.etcd_files.state import position
from trioetcd.storage.etcd_files.v2_store import V2Snapshot, intact_snapshots, newest_snapshot
from trioetcd.util import file_checks

DIGEST_BYTES: Final = 32
_SECTOR_BYTES: Final = 512
_READ_BYTES: Final = 1 << 20
_NO_LOCKS: Final = frozenset((errno.ENOLCK, errno.EOPNOTSUPP, errno.ENOSYS))
_DATABASE_PATHS: Final = ("member/snap/db", "snap/db", "db")


class SourceRefused(Exception):
    """The path does not contain usable etcd data."""


class SourceInUse(SourceRefused):
    """A running etcd process has locked the database."""


class Source(NamedTuple):
    """etcd's stored state: the database, the latest v2 snapshot, and the WAL entries needed to update both."""

    database: BoltReader
    log: RaftLog
    v2: V2Snapshot
    wal_directory: Path | None = None
    """None if the source is a single file."""

    @property
    def last_entry(self) -> tuple[int, int]:
        """The term and index by which Raft decides which of two logs is more up to date."""
        applied = position(self.database)
        return max(self.log.last, (applied.term, applied.index))


@contextmanager
def open_source(path: Path, *, wal_directory: Path | None = None, check_hash: bool = True) -> Iterator[Source]:
    """Open an etcd snapshot, database file or data directory.

    A snapshot's SHA-256 is verified unless `check_hash` is false. Raises `SourceRefused`, `BoltDamage`, `RaftLogDamage`
    or `OSError`.
    """
    if file_checks.is_directory(path):
        file = next((path / one for one in _DATABASE_PATHS if file_checks.is_file(path / one)), None)
        if file is None:
            raise SourceRefused(f"{path} has no member/snap/db: it is not an etcd data directory")
        with unused(file), BoltReader(file) as database:
            wal_directory = wal_directory or file.parent.parent / "wal"
            v2, applied = newest_snapshot(file.parent), position(database).index
            if v2.index > applied:
                _check_installed(file.parent, [v2.index])
            log = _read_needed_log(wal_directory, file.parent, database, v2)
            if v2.index and not is_recorded(v2, log):
                v2, log = _recorded_snapshot(wal_directory, file.parent, applied) or (v2, log)
            # Without a .snap file, only the commit index shows that etcd had accepted a leader's snapshot.
            _check_installed(file.parent, range(max(applied, log.last[1]) + 1, log.committed + 1))
            if not log.member_id:
                raise SourceRefused(f"the WAL in {wal_directory} is empty or was not written by etcd")
            yield Source(database, log, v2, wal_directory)
        return
    with unused(path), BoltReader(path) as database:
        if check_hash:
            _check_hash(path)
        yield Source(database, RaftLog([], 0, ""), V2Snapshot(0, {}))


def is_recorded(v2: V2Snapshot, log: RaftLog) -> bool:
    """Return whether the WAL mentions a snapshot. etcd ignores any other .snap file.

    A restore that was copied over a data directory leaves such files, which belong to another history.
    """
    return (v2.term, v2.index) in log.snapshots


def _recorded_snapshot(wal_directory: Path, snap_directory: Path, applied: int) -> tuple[V2Snapshot, RaftLog] | None:
    """Return the newest snapshot that the WAL mentions and continues, with that part of the WAL."""
    for v2 in intact_snapshots(snap_directory):
        with suppress(RaftLogDamage):  # the caller has already read the part that the database needs
            log = read_log(wal_directory, min(v2.index, applied))
            # A commit index beyond the last entry means that a leader's snapshot has replaced this one.
            if is_recorded(v2, log) and max(v2.index, log.last[1]) >= log.committed:
                return v2, log
    return None


def _check_installed(directory: Path, indexes: Container[int]) -> None:
    """Raise `SourceRefused` if a received database with one of these indexes has yet to replace the current one."""
    for received in directory.iterdir():
        if (match := re.fullmatch(r"([0-9a-f]{16})\.snap\.db", received.name)) and int(match[1], 16) in indexes:
            raise SourceRefused(f"etcd stopped while installing {received}: start it once, or use another member")


def _read_needed_log(wal_directory: Path, snap_directory: Path, database: BoltReader, v2: V2Snapshot) -> RaftLog:
    """Read from the v2 snapshot if the WAL continues it, and otherwise only the entries that the database lacks.

    A copy may lack the .snap files. etcd after 3.7 writes none, so any that it has are left from an earlier release.
    """
    applied, files = position(database).index, file_checks.matching(snap_directory, "*.snap")
    if v2.index or begins_with_first_entry(wal_directory):
        try:
            return read_log(wal_directory, min(v2.index, applied))
        except RaftLogGap as gap:
            is_without_v2 = b"storageVersion" in dict(database.items(b"meta"))  # since 3.6
            if not v2.index and not is_without_v2:
                raise SourceRefused(
                    f"{snap_directory} has no intact .snap file, and the WAL lacks earlier entries, so any v2 keys "
                    "would be lost: copy that directory again with its .snap files, or use another member"
                ) from gap
            if v2.index and not (is_without_v2 and max(files).name.endswith(f"-{v2.index:016x}.snap")):
                raise
    if files and not v2.index:
        raise SourceRefused(
            f"every .snap file in {snap_directory} is damaged: use another member, or remove those files to "
            "continue without the v2 keys"
        )
    return read_log(wal_directory, applied)


@contextmanager
def unused(file: Path) -> Iterator[None]:
    """Lock etcd's database file, or raise `SourceInUse` if etcd is running."""
    with file.open("rb") as locked:
        try:
            syscalls.lock_nowait(locked.fileno(), shared=True)
        except BlockingIOError as error:
            raise SourceInUse(f"{file} is in use: stop etcd first") from error
        except OSError as error:  # etcd cannot be running on a file system that lacks locks
            if error.errno not in _NO_LOCKS:
                raise
        yield


def _check_hash(path: Path) -> None:
    size_bytes = path.stat().st_size
    if size_bytes % _SECTOR_BYTES != DIGEST_BYTES:
        raise BoltDamage(
            path,
            "it has no SHA-256 trailer; take a new snapshot, or pass --skip-hash-check if it is a copy of the database",
        )
    digest = sha256()
    with path.open("rb") as file:
        left = size_bytes - DIGEST_BYTES
        while left and (data := file.read(min(_READ_BYTES, left))):
            digest.update(data)
            left -= len(data)
        announced = file.read(DIGEST_BYTES)
    if announced != digest.digest():
        raise BoltDamage(path, f"its SHA-256 is {digest.hexdigest()}, expected {announced.hex()}; take a new snapshot")
