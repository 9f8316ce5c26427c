"""The release's checks of memory and containers need cgroups. The guest has version 2, whichever this machine has."""

import shlex
import subprocess
import sys

from tests.harness.cgroups import parent_cgroups
from tests.harness.guest import booted
from tests.harness.servers import REPOSITORY

CHECK = """
import subprocess, sys
from tests.harness.cgroups import *

((name, parent),) = parent_cgroups({"memory"}).items()
with child_cgroup(parent, memory_limits(48 << 20)) as group:
    creating, joining = namespace_commands({name: group})
    own = subprocess.check_output([*creating, "grep", "^0::" if is_unified() else ":memory:", "/proc/self/cgroup"])
    codes = [subprocess.call([*joining, sys.executable, "-Sc", f"b'x' * ({mib} << 20)"]) for mib in (8, 96)]
    print(is_unified(), own.decode().split(":")[2].strip(), *codes, oom_kills(group))
"""


def test_a_memory_limit_holds_on_this_machine():
    parent_cgroups({"memory"})  # skips the test without one
    output = subprocess.check_output([sys.executable, "-c", CHECK], cwd=REPOSITORY, text=True)
    assert output in {"False / 0 -9 1\n", "True /init 0 -9 1\n"}


def test_a_memory_limit_holds_on_version_2(tmp_path):
    with booted(tmp_path) as guest:
        output = guest.run(f"systemd-run --quiet --scope -p Delegate=yes python -c {shlex.quote(CHECK)}")
    assert output == "True /init 0 -9 1\n"
