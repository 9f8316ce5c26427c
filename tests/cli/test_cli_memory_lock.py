from __future__ import annotations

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
@pytest.mark.slow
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
