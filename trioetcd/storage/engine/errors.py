"""The errors that an engine raises."""

from __future__ import annotations

import errno
import os
from pathlib import Path

from trioetcd.config import how_to_replace
from trioetcd.storage.filesystem import how_to_grant_access


class EngineDamage(Exception):
    """The database is corrupt, or an I/O error occurred. The member must stop."""

    def __init__(self, path: Path, reason: str) -> None:
        advice = f"Check the disk; or, {how_to_replace('MEMBER')}"
        if os.strerror(errno.EACCES) in reason:  # LevelDB reports errors only as text
            advice = f"Check the permissions: {how_to_grant_access()}"
        super().__init__(f"database {path} failed: {reason}. It was not modified. {advice}")
        self.path = path
        self.reason = reason


class EngineMissing(EngineDamage):
    """An expected database is missing. A lost database is never replaced with an empty one."""

    def __init__(self, path: Path) -> None:
        super().__init__(path, "the database is missing (no CURRENT file)")


class EngineClosed(Exception):
    """A read was interrupted: a snapshot replaced the database, its view expired, or the member is shutting down."""

    def __init__(self, path: Path) -> None:
        super().__init__(f"database {path} was closed during a read")


class TidyingFailed(Exception):
    """`Engine.tidy` failed without harming the database. A later call tries again."""
