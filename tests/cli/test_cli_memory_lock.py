from __future__ import annotations

import re
import subprocess
import sys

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


def test_mlock_either_succeeds_or_fails_with_a_ulimit_hint() -> None:
    said = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True).stdout
    (locked,) = re.findall(r"^VmLck:\s+(\d+) kB", said, re.MULTILINE)
    assert int(locked) > 1000 or "ulimit -l unlimited" in said
