"""The errors that an engine raises."""

import errno
import os
from pathlib import Path
from typing import Final, cast

from trioetcd.config import how_to_copy, how_to_replace
from trioetcd.config.advice import advise, then
from trioetcd.storage.disk.filesystem import how_to_fix

_HARMLESS_ERRNOS: Final = (errno.ENOSPC, errno.EDQUOT, errno.ENFILE, errno.EMFILE, errno.EROFS, errno.EACCES)
"""ENFILE precedes EMFILE because its text contains the other's."""


class EngineDamage(Exception):
    """The database is corrupt, or an I/O error occurred. The member must stop.

    `errno` is set if the cause leaves the data intact, such as a full disk. `may_be_partial` is set if the files
    were already missing or inconsistent before the database was opened, as in a partial copy.
    """

    def __init__(self, path: Path, reason: str, *, may_be_partial: bool = False) -> None:
        # LevelDB reports errors only as text.
        self.errno = next((number for number in _HARMLESS_ERRNOS if os.strerror(number) in reason), None)
        if self.errno is None:
            copy = advise(how_to_copy(), then(". ")) if may_be_partial else ""
            remedy = advise(copy, "Check the disk", then("; ", "or, ", how_to_replace("MEMBER")))
        else:
            lead = "Check the permissions: " if self.errno == errno.EACCES else "To continue, "
            remedy = advise(lead, cast("str", how_to_fix(self.errno, path)))  # it knows every harmless error
        super().__init__(advise(f"database {path} failed: {reason}. It was not modified", then(". ", remedy)))
        self.path = path
        self.reason = reason
        self.may_be_partial = may_be_partial


class EngineMissing(EngineDamage):
    """An expected database is missing. A lost database is never replaced with an empty one."""

    def __init__(self, path: Path) -> None:
        super().__init__(path, "the database is missing (no CURRENT file)", may_be_partial=True)


class EngineClosed(Exception):
    """A read was interrupted: a snapshot replaced the database, its view expired, or the member is shutting down."""

    def __init__(self, path: Path) -> None:
        super().__init__(f"database {path} was closed during a read")


class TidyingFailed(Exception):
    """`Engine.tidy` or `Engine.compact` failed without harming the database. A later call tries again."""
