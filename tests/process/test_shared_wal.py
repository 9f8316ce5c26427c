"""A copy of a data directory that is started with the original's --wal-dir."""

from __future__ import annotations

import shutil
import sys

import pytest

from tests.harness.releases import earlier_command, extract_earlier_version
from tests.harness.servers import lone_member, running
from tests.process.client import everything, put
from tests.process.operating import add_flags

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(400)]

_ON_LINUX = pytest.mark.skipif(sys.platform != "linux", reason="a process without the lock is found through /proc")


@pytest.mark.parametrize("release", [None, pytest.param("0.7.0", marks=_ON_LINUX)])
def test_a_copy_cannot_use_the_wal_of_a_running_member(tmp_path, release):
    flag = f"--wal-dir={tmp_path / 'wal'}"
    original = lone_member("trioetcd", tmp_path / "original", extra=[flag])
    copy = lone_member("trioetcd", tmp_path / "copy", extra=[flag, "--force-new-cluster"])
    if release is not None:
        original.use_program(earlier_command(extract_earlier_version(tmp_path / "earlier", release)))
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
