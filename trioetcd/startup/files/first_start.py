"""Tells a first start from a restart, for the code that runs before the data directory is opened."""

from pathlib import Path

from trioetcd.config import StartRefused
from trioetcd.config.advice import advise, then


def has_log(wal_directory: Path) -> bool:
    """Return whether the directory contains a WAL, which means that the member has run before.

    Raises `StartRefused` if that is unknown. A new member that was taken for an old one would skip its discovery and
    the checks of its flags, and found a cluster of its own.
    """
    from trioetcd.storage.disk.filesystem import OsFileSystem, how_to_fix  # noqa: PLC0415 # invalid flags do not need it
    from trioetcd.storage.wal import WalDamage, WriteAheadLog  # noqa: PLC0415 # as above

    try:
        return WriteAheadLog.exists(OsFileSystem(), wal_directory)
    except WalDamage:
        return True  # the start will report the problem
    except OSError as error:
        hint = how_to_fix(error.errno, wal_directory) or "check the disk"
        raise StartRefused(advise(f"cannot read {wal_directory}: {error.strerror}", then("; ", hint))) from error
