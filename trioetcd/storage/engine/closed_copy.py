"""Reads a closed database through a temporary copy, because LevelDB writes to any database that it opens.

Tables are immutable, so they are hard-linked if the file system allows it. Other files are copied.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from trioetcd.storage.engine.leveldb import EngineDamage, LevelEngine, remove_engine

COPY_NAME: Final = "db.snap-copy"
"""Startup removes this directory if a killed process left it behind."""

_TABLE_SUFFIXES: Final = frozenset((".ldb", ".sst"))
_NOT_COPIED: Final = frozenset(("LOCK", "LOG", "LOG.old"))


@contextmanager
def open_copy(path: Path) -> Iterator[LevelEngine]:
    """Open a temporary copy of the closed database at `path`. Raises the same errors as `LevelEngine.open`."""
    try:
        with closing(copy_and_open(path)) as engine:
            yield engine
    finally:
        remove_engine(path.with_name(COPY_NAME))


def copy_and_open(path: Path) -> LevelEngine:
    """Copy a closed database to `COPY_NAME` in the same directory and open the copy, which the caller removes."""
    copy = path.with_name(COPY_NAME)
    shutil.rmtree(copy, ignore_errors=True)
    copy.mkdir(mode=0o700)
    for file in path.iterdir():
        if file.is_file() and file.name not in _NOT_COPIED:
            _copy(file, copy / file.name)
    try:
        return LevelEngine.open(copy, create=False)
    except EngineDamage as damage:
        raise EngineDamage(path, damage.reason) from damage


def _copy(file: Path, target: Path) -> None:
    if file.suffix in _TABLE_SUFFIXES:
        try:
            target.hardlink_to(file)
        except OSError:
            pass
        else:
            return
    shutil.copyfile(file, target)
