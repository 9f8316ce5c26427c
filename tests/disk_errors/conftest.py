from pathlib import Path

import pytest

from tests.disk_errors.members import SETTINGS
from trioetcd.startup.restore.restore import restore
from trioetcd.storage.disk import syscalls


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The directory in which queries fail.

    A test makes hundreds of runs, so WALs are small, nothing is synced, and other processes are not searched for files.
    """
    monkeypatch.setattr("trioetcd.storage.disk.filesystem.find_writer", lambda _: None)
    for name in ("sync_data", "sync_all"):
        monkeypatch.setattr(syscalls, name, lambda _: None)
    monkeypatch.setitem(restore.__kwdefaults__, "wal_segment_bytes", SETTINGS["wal_segment_bytes"])
    (root := tmp_path / "root").mkdir()
    return root
