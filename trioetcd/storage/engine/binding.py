"""Imports the LevelDB binding, which is optional: clients and in-memory clusters work without it."""

from __future__ import annotations

import sys

from trioetcd.config import StartRefused

try:
    import plyvel
except ImportError:
    try:
        import plyvel_next as plyvel  # a fork with the same interface and more wheels
    except ModuleNotFoundError:
        plyvel = None

__all__ = ["plyvel", "require_leveldb", "text_of"]


def require_leveldb() -> None:
    """Raise `StartRefused` if this installation cannot use data directories."""
    if plyvel is None or sys.platform == "win32":
        raise StartRefused(
            "a data directory needs LevelDB, which is not available here; install trioetcd on Linux or macOS with "
            "Python 3.12 to 3.14, or build the plyvel package (see docs/INSTALLATION.md)"
        )


def text_of(error: Exception) -> str:
    """Return an error's message. plyvel reports its messages as bytes."""
    return b" ".join(error.args).decode(errors="replace") if isinstance(error, plyvel.Error) else str(error)
