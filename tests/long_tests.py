"""Runs the tests that CI leaves out, which are marked `long`. Further arguments go to pytest."""

import argparse
import os
import shlex
import subprocess
import sys

from tests.harness.seeds import SEED_VARIABLE
from tests.harness.servers import REPOSITORY

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--seed", type=int, default=0, help="draws the seeds of the example programs (default: 0)")
    arguments, options = parser.parse_known_args()
    command = ["make", "test-all", f"PYTEST_ARGS={shlex.join(['--long=only', *options])}"]
    environment = os.environ | {SEED_VARIABLE: str(arguments.seed)}
    sys.exit(subprocess.run(command, cwd=REPOSITORY, env=environment, check=False).returncode)
