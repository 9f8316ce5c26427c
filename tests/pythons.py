"""Runs `make test` on one version of Python, in an environment of its own under `.venv`.

An interpreter that is not installed comes from conda-forge.
"""
# ruff: noqa: T201

import argparse
import shlex
import subprocess
import sys

from tests.harness import installs
from tests.harness.servers import REPOSITORY
from tests.harness.tiers import SKIPPED_EXIT_CODE, Unavailable

VERSIONS = ("3.14", "3.15")
"""The supported versions. On 3.15, `make` builds the LevelDB binding, which needs a C++ compiler and the headers."""


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("version", choices=VERSIONS)
    parser.add_argument("--path", action="store_true", help="only install the interpreter, and print its path")
    arguments = parser.parse_args()
    try:
        python = installs.python(arguments.version)
    except Unavailable as error:
        print(f"SKIPPED: Python {arguments.version} is missing, and {error}", file=sys.stderr)
        return SKIPPED_EXIT_CODE
    if arguments.path:
        print(python)
        return 0
    command = ["make", "test", f"PYTHON={shlex.quote(python)}", f"VENV=.venv/{arguments.version}"]
    return subprocess.run(command, cwd=REPOSITORY, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
