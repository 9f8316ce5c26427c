"""What a test needs besides Python: a program, root, or the network.

A test does not declare its needs. It asks the harness, which skips it if the machine lacks one, and defers it if the
run's budget does not provide one. `tests/costs.py` records what each function has asked for.
"""

import os
import shutil
import unittest

NETWORK, ROOT = "network", "root"
PROVIDED_VARIABLE = "TRIOETCDTEST_PROVIDED"
"""The needs that this run provides, or all if it is unset. A variable also reaches the subprocesses of a test."""
DEFERRED = "runs in `make test-all`"
NOT_PINNED = "counts apply only to CPython 3.14 on Linux, with the versions in constraints.txt"
EXPECTED_SKIPS = (DEFERRED, NOT_PINNED, "this Python collects incrementally")
"""The only reasons for which a test may be skipped when the `CI` variable is set."""
SKIPPED_EXIT_CODE = 77
"""A long run exits with this code if the machine cannot run it."""

asked: list[str] = []
"""Every need that this process has asked for, in order."""


class Unavailable(unittest.SkipTest):
    """A prerequisite is missing. pytest reports this exception as a skipped test."""


def need(name: str) -> None:
    """Raise `Unavailable` unless this run provides `name`. Call this from a test or a fixture, not at import time."""
    asked.append(name)
    if name not in os.environ.get(PROVIDED_VARIABLE, name).split():
        raise Unavailable(DEFERRED)


def require(name: str, *alternatives: str) -> str:
    """Return the path of an external program, or raise `Unavailable`."""
    need(name)
    for candidate in (name, *alternatives):
        if path := shutil.which(candidate):
            return path
    raise Unavailable(f"{name} is not installed")


def require_root() -> None:
    need(ROOT)
    if os.geteuid():
        raise Unavailable("this test needs root")
