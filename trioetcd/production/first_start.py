"""Tells a first start from a restart, for the code that runs before the data directory is opened."""

from __future__ import annotations

from pathlib import Path


def has_log(wal_directory: Path) -> bool:
    """Return whether the directory contains a WAL, which means that the member has run before."""
    from trioetcd.storage.filesystem import OsFileSystem  # noqa: PLC0415 # invalid flags are reported without it
    from trioetcd.storage.wal import WalDamage, WriteAheadLog  # noqa: PLC0415 # as above

    try:
        return WriteAheadLog.exists(OsFileSystem(), wal_directory)
    except (WalDamage, OSError):
        return True  # the start will report the problem
