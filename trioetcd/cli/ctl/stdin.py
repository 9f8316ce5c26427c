"""Reads lines from standard input as bytes, so that the locale's decoder neither changes nor rejects them."""

from __future__ import annotations

import os
import sys


def read_line() -> str:
    """Return a line with its ending, or "" at the end of the input. `os.fsencode` restores its bytes.

    This bypasses Python's buffers, at the cost of a system call per byte. Whatever follows a password therefore remains
    for the command to read, and a thread that waits here holds no lock that the interpreter needs in order to exit.
    """
    binary = sys.stdin.buffer
    return os.fsdecode(getattr(binary, "raw", binary).readline())
