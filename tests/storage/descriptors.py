"""Observes what is done with file descriptors, on Linux and on macOS."""

import fcntl
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest


def names_of(descriptor: int, directory: Path) -> list[str]:
    """Return the names of an open file in `directory` and its subdirectories. A deleted file has none."""
    status, names = os.fstat(descriptor), []
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):  # LevelDB removes files in its own thread.
            if os.path.samestat(status, path.stat()):
                names.append(path.name)
    return names


def replace_syncs(monkeypatch: pytest.MonkeyPatch, sync: Callable[[int], None]) -> None:
    """Call `sync` with the descriptor, instead of the system calls that make a file durable."""
    if sys.platform == "darwin":
        control = fcntl.fcntl
        monkeypatch.setattr(
            fcntl,
            "fcntl",
            lambda file, command, *rest: sync(file) if command == fcntl.F_FULLFSYNC else control(file, command, *rest),
        )
    else:
        monkeypatch.setattr(os, "fsync", sync)
        monkeypatch.setattr(os, "fdatasync", sync)
