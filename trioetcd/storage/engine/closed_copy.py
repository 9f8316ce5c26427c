"""Reads a closed database through a temporary copy, because LevelDB writes to any database that it opens."""

import errno
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Final

from trioetcd.storage.disk.filesystem import is_media_error
from trioetcd.storage.engine.errors import EngineDamage, EngineMissing
from trioetcd.storage.engine.leveldb import LevelEngine
from trioetcd.storage.engine.leveldb_check import manifest_of
from trioetcd.storage.engine.leveldb_files import CURRENT, copy_database, data_bytes, refer_to_database
from trioetcd.storage.engine.leveldb_log import LevelDamage
from trioetcd.storage.engine.leveldb_table import table_path
from trioetcd.util import file_checks

COPY_NAME: Final = "db.snap-copy"
"""Startup removes this directory if a killed process left it behind."""

_SCRATCH_FOLDERS: Final = (Path("/tmp"), Path("/dev/shm"))  # noqa: S108 # only as parents for `mkdtemp`
_SCRATCH_MARGIN_BYTES: Final = 64 << 20


class CopyFailed(Exception):
    """The temporary copy could not be made or used, which says nothing about the original."""

    def __init__(self, path: Path, folder: Path, reason: str) -> None:
        super().__init__(
            f"cannot read {path} through temporary files in {folder}: {reason}. This does not indicate damage. Check "
            "that this user can read the database, and set TMPDIR to a writable directory with free space"
        )


@contextmanager
def open_copy(path: Path, *, is_empty: bool = False) -> Iterator[LevelEngine]:
    """Open a private copy of the closed database at `path`, or an empty one in its place. `path` may be read-only.

    The copy refers to the original's tables, so it starts small. It grows if LevelDB merges them, by at most the size
    of the database. Raises `EngineDamage` or `CopyFailed`, also for a failure within the block.
    """
    folder = _scratch_folder(path)
    with ExitStack() as stack:
        try:
            copy = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="trioetcd-", dir=folder))) / "db"
        except OSError as error:
            raise CopyFailed(path, folder, str(error)) from error
        try:
            engine = _open_at(copy, None if is_empty else path)
            yield stack.enter_context(closing(engine))
        except EngineDamage as damage:
            if damage.errno is not None or os.strerror(errno.ENOMEM) in damage.reason:
                raise CopyFailed(path, folder, damage.reason) from damage
            reason = damage.reason.replace(str(copy), str(path))
            raise EngineDamage(path, reason, may_be_partial=damage.may_be_partial) from damage


def _open_at(copy: Path, original: Path | None) -> LevelEngine:
    try:
        if original is not None:
            if not file_checks.is_file(original / CURRENT):
                raise EngineMissing(original)
            refer_to_database(original, copy, [table_path(original, one) for one in manifest_of(original).table_sizes])
        return LevelEngine.open(copy, create=original is None)
    except LevelDamage as damage:
        raise EngineDamage(copy, str(damage), may_be_partial=True) from damage
    except OSError as error:
        if is_media_error(error):
            raise EngineDamage(copy, str(error)) from error
        raise CopyFailed(original or copy, copy.parents[1], str(error)) from error


def _scratch_folder(path: Path) -> Path:
    """Return TMPDIR if it is set. Otherwise avoid a /tmp that is short of space, which may be the inspected disk."""
    if chosen := os.environ.get("TMPDIR"):
        return Path(chosen)
    wanted_bytes = _SCRATCH_MARGIN_BYTES + (data_bytes(path) if os.access(path, os.R_OK) else 0)
    usable = [folder for folder in _SCRATCH_FOLDERS if os.access(folder, os.W_OK)]
    return max(usable, key=lambda one: min(shutil.disk_usage(one).free, wanted_bytes), default=_SCRATCH_FOLDERS[0])


def copy_and_open(path: Path) -> LevelEngine:
    """Copy a closed database to `COPY_NAME` in the same directory and open the copy, which the caller removes."""
    copy = path.with_name(COPY_NAME)
    copy_database(path, copy)
    try:
        return LevelEngine.open(copy, create=False)
    except EngineDamage as damage:
        raise EngineDamage(path, damage.reason) from damage
