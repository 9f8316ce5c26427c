"""Observes which real files and directories this process syncs."""

import os
from pathlib import Path

import pytest

from trioetcd.storage.disk import syscalls


class Syncs:
    """Replaces the system calls. Files are recognized by their inodes, so they may be renamed after a sync."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._synced: list[os.stat_result] = []
        self.errors: dict[Path, int] = {}
        for name in ("sync_all", "sync_data"):
            monkeypatch.setattr(syscalls, name, self._sync)

    def missed(self, *paths: Path) -> list[Path]:
        return [path for path in paths if not any(os.path.samestat(path.stat(), one) for one in self._synced)]

    def _sync(self, descriptor: int) -> None:
        status = os.fstat(descriptor)
        for path, number in self.errors.items():
            if os.path.samestat(path.stat(), status):
                raise OSError(number, os.strerror(number))
        self._synced.append(status)
