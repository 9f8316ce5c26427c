"""Reads a closed database through a temporary copy, because LevelDB writes to any database that it opens."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from trioetcd.storage.engine.errors import EngineDamage
from trioetcd.storage.engine.leveldb import LevelEngine
from trioetcd.storage.engine.leveldb_files import copy_database, remove_engine

COPY_NAME: Final = "db.snap-copy"
"""Startup removes this directory if a killed process left it behind."""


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
    copy_database(path, copy)
    try:
        return LevelEngine.open(copy, create=False)
    except EngineDamage as damage:
        raise EngineDamage(path, damage.reason) from damage
