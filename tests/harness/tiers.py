"""The boundary between `make test`, which needs only Python, and `make test-all`.

A test does not declare its tier. It asks the harness for a program, and the harness skips the test if the program is
not installed or if this is a `pytest --quick` run.
"""

import os
import shutil
import unittest

QUICK_VARIABLE = "TRIOETCDTEST_QUICK"
"""Set by `pytest --quick`. An environment variable also reaches benchmarks that a test runs as subprocesses."""
DEFERRED = "runs in `make test-all`"
NOT_PINNED = "counts apply only to CPython 3.14 on Linux, with the versions in constraints.txt"
EXPECTED_SKIPS = (DEFERRED, NOT_PINNED, "this Python collects incrementally")
"""The only reasons for which a test may be skipped when the `CI` variable is set."""
SKIPPED_EXIT_CODE = 77
"""A long run exits with this code if the machine cannot run it."""


class Unavailable(unittest.SkipTest):
    """A prerequisite is missing. pytest reports this exception as a skipped test."""


def require_full_run() -> None:
    """Raise `Unavailable` during `pytest --quick`."""
    if os.environ.get(QUICK_VARIABLE):
        raise Unavailable(DEFERRED)


def require(name: str, *alternatives: str) -> str:
    """Return the path of an external program, or raise `Unavailable`.

    Call this from a test or a fixture, not at import time.
    """
    require_full_run()
    for candidate in (name, *alternatives):
        if path := shutil.which(candidate):
            return path
    raise Unavailable(f"{name} is not installed")
