"""Runs the tests that CI leaves out, which are marked `long`. Further arguments go to pytest."""

from __future__ import annotations

import subprocess
import sys

from tests.harness.servers import REPOSITORY

if __name__ == "__main__":
    options = " ".join(["--long=only", *sys.argv[1:]])
    sys.exit(subprocess.run(["make", "test-all", f"PYTEST_ARGS={options}"], cwd=REPOSITORY, check=False).returncode)
