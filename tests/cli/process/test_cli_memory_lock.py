import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.servers import lone_member, running
from tests.harness.tiers import require

PROGRAM = """
from pathlib import Path
from trioetcd.cli.process.memory_lock import lock_memory
from trioetcd.config import StartRefused
try:
    lock_memory()
except StartRefused as refusal:
    print(refusal)
print(Path("/proc/self/status").read_text())
"""


@pytest.mark.skipif(sys.platform != "linux", reason="locking pages on first use is a feature of Linux")
def test_mlock_either_succeeds_or_fails_with_a_ulimit_hint() -> None:
    said = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True).stdout
    (locked,) = re.findall(r"^VmLck:\s+(\d+) kB", said, re.MULTILINE)
    assert int(locked) > 1000 or "ulimit -l unlimited" in said


@pytest.mark.process
def test_a_member_that_cannot_lock_its_memory_starts_without_the_flag(tmp_path: Path) -> None:
    member = lone_member("trioetcd", tmp_path, extra=["--memory-mlock"])
    member.wrapper = [require("prlimit"), "--memlock=0"]
    if os.geteuid() == 0:  # this capability overrides the limit
        member.wrapper += [require("setpriv"), "--bounding-set=-ipc_lock", "--inh-caps=-ipc_lock"]
    assert member.run_until_exit() == 1
    assert "or remove the flag" in member.log_tail()
    member.command = member.command[:-1]
    with running(member):
        pass


MAPPING_PROGRAM = """
import mmap, sys, trio, trio.testing
from pathlib import Path
from trioetcd.cli.process import memory_lock
def locked_mib():
    return int(Path("/proc/self/status").read_text().partition("VmLck:")[2].split()[0]) >> 10
async def main():
    memory_lock.lock_memory()
    before = locked_mib()
    with open(sys.argv[1], "w+b") as file:
        file.truncate(1 << 30)
        table, heap = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ), bytes(100 << 20)
    with trio.move_on_after(6):
        await memory_lock.lock_new_memory()
    print(locked_mib() - before)
trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
"""


@pytest.mark.skipif(sys.platform != "linux", reason="locking pages on first use is a feature of Linux")
def test_new_memory_is_locked_but_mapped_tables_are_not(tmp_path: Path) -> None:
    command = [sys.executable, "-c", MAPPING_PROGRAM, str(tmp_path / "table")]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if "ulimit -l unlimited" in done.stderr:
        pytest.skip("this user may not lock enough memory")
    assert 100 <= int(done.stdout) < 1024, done.stderr
