"""Implements `--memory-mlock`, which prevents the process from being swapped out."""

from __future__ import annotations

import ctypes
import os
from typing import Final

from trioetcd.config import StartRefused

_CURRENT, _FUTURE, _ON_FAULT = 1, 2, 4  # <sys/mman.h>; a page is locked when it is first used
_FLAGS: Final = _CURRENT | _FUTURE | _ON_FAULT


def lock_memory() -> None:
    """Lock all current and future pages. Raises `StartRefused` if the resource limit does not allow it."""
    if ctypes.CDLL(None, use_errno=True).mlockall(_FLAGS):
        raise StartRefused(
            f"--memory-mlock: this process cannot lock its memory ({os.strerror(ctypes.get_errno())}); raise the "
            "limit (`ulimit -l unlimited` as root, or LimitMEMLOCK=infinity for systemd), or remove the flag"
        )
