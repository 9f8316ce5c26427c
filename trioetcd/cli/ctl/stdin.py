"""Reads standard input as bytes, so that the locale's decoder neither changes nor rejects it."""

from __future__ import annotations

import os
import sys
from typing import BinaryIO


def blocking_input() -> BinaryIO:
    """Return standard input. If the parent had left it non-blocking, a pause in the input would look like its end."""
    if sys.platform != "win32" and not os.get_blocking(0):
        os.set_blocking(0, True)
    return sys.stdin.buffer


def read_line() -> str:
    """Return a line with its ending, or "" at the end of the input. `os.fsencode` restores its bytes.

    This bypasses Python's buffers, at the cost of a system call per byte. Whatever follows a password therefore remains
    for the command to read, and a thread that waits here holds no lock that the interpreter needs in order to exit.
    """
    binary = blocking_input()
    return os.fsdecode(getattr(binary, "raw", binary).readline())
