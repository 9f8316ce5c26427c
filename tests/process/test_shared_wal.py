"""A copy of a data directory that is started with the original's --wal-dir."""

import shutil
import sys

import pytest

from tests.harness.servers import lone_member, running
from tests.process.client import everything, put
from tests.process.operating import add_flags

pytestmark = [pytest.mark.process, pytest.mark.timeout(400)]

_ON_LINUX = pytest.mark.skipif(sys.platform != "linux", reason="a process without the lock is found through /proc")
_WITHOUT_THE_LOCK = """
import contextlib, runpy
from trioetcd.storage.disk.filesystem import OsFileSystem
OsFileSystem.lock_wal = lambda self, path: contextlib.nullcontext(self.make_directory(path))
runpy.run_module("trioetcd", run_name="__main__")
"""


@pytest.mark.parametrize("is_locked", [True, pytest.param(False, marks=_ON_LINUX)])
def test_a_copy_cannot_use_the_wal_of_a_running_member(tmp_path, is_locked):
    flag = f"--wal-dir={tmp_path / 'wal'}"
    original = lone_member("trioetcd", tmp_path / "original", extra=[flag])
    copy = lone_member("trioetcd", tmp_path / "copy", extra=[flag, "--force-new-cluster"])
    if not is_locked:  # like etcd, and releases before 0.8.0
        original.use_program([sys.executable, "-c", _WITHOUT_THE_LOCK, "serve"])
    with running(original):
        put(original, "a", "1")
        shutil.copytree(original.data_dir, copy.data_dir)
        assert copy.run_until_exit() == 1
        holder = original.pid if sys.platform == "linux" else "unknown"
        assert f"{tmp_path / 'wal'} is in use by process {holder}" in copy.log_tail()
        put(original, "b", "1")
    shutil.copytree(tmp_path / "wal", tmp_path / "own-wal")
    add_flags(copy, f"--wal-dir={tmp_path / 'own-wal'}")
    with running(original, copy):
        put(copy, "c", "1")
        assert everything(original)[1].keys() == {"a", "b"}
