"""Real members on file systems that lack `fallocate` or `flock`."""

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.harness.servers import REPOSITORY, STOP_SECONDS_MAX, lone_member, running
from tests.harness.tiers import Unavailable, require
from tests.process.client import Refused, everything, put
from tests.process.small_disk import filled, small_disk

pytestmark = pytest.mark.process

_COUNT_WRITES = """
import re, sys
from pathlib import Path
from trioetcd.storage.disk.filesystem import OsFileSystem

def writes():
    return int(re.search(r"syscw: (\\d+)", Path("/proc/self/io").read_text())[1])

file, before = OsFileSystem().create(Path(sys.argv[1], "segment")), writes()
file.preallocate(64_000_000)
print(writes() - before, file.size())
"""


def without(call: str, error: str) -> list[str]:
    """Return a command prefix that makes the kernel fail a system call, below the C library."""
    strace = [require("strace"), "-D", "-f", "-qq", "-o", os.devnull, "--seccomp-bpf", "-e", "signal=none"]
    return [*strace, "-e", f"trace={call}", "-e", f"inject={call}:error={error}"]


def test_a_segment_on_ramfs_is_not_written_block_by_block(tmp_path: Path) -> None:
    script = 'mount -t ramfs ramfs "$0" && exec "$@"'
    on_ramfs = [require("unshare"), "--map-root-user", "--mount", "sh", "-c", script, tmp_path]
    if subprocess.run([*on_ramfs, "test", "-e", "/proc/self/io"], check=False).returncode:
        raise Unavailable("this machine does not allow mounting a ramfs in a user namespace, or does not count writes")
    command = [*on_ramfs, sys.executable, "-B", "-c", _COUNT_WRITES, tmp_path]
    assert subprocess.check_output(command, text=True, cwd=REPOSITORY) == "0 64000000\n"


def test_a_disk_that_fills_within_a_sparse_segment_loses_no_acknowledged_write(tmp_path: Path) -> None:
    """ramfs has no size limit, so this takes `fallocate` away from a tmpfs."""
    with small_disk(tmp_path / "disk") as disk:
        member = lone_member("trioetcd", tmp_path, extra=[f"--wal-dir={disk / 'wal'}"])
        member.wrapper, acknowledged = without("fallocate", "EOPNOTSUPP"), {}
        with running(member), filled(disk, left_bytes=1 << 20):
            with suppress(OSError, Refused):
                for number in range(20):
                    value = 100_001 * "x"
                    acknowledged[f"key{number}"] = value, put(member, f"key{number}", value)
            assert 0 < len(acknowledged) < 20
            assert member.process.wait(STOP_SECONDS_MAX) == 1
            assert "No space left on device" in member.exit_message()
        with running(member):
            assert acknowledged.items() <= everything(member)[1].items()
            put(member, "later", "1")


@pytest.mark.parametrize("error", ["ENOSYS", "ENOLCK"])
def test_a_member_says_that_its_file_system_lacks_flock(tmp_path: Path, error: str) -> None:
    member = lone_member("trioetcd", tmp_path)
    member.wrapper = without("flock", error)
    assert member.run_until_exit() == 1
    assert "the file system does not support flock" in member.exit_message()
    assert "local disk" in member.exit_message()
    member.wrapper = ()
    with running(member):
        put(member, "key", "1")
