"""Tunes glibc's allocator for a server that allocates and frees large buffers continuously.

By default, glibc maps large blocks individually and returns the top of the heap to the kernel as soon as it is free.
Each batch of writes and each page of a listing then takes page faults for memory that the previous one released, which
costs up to a quarter of the CPU time. Threads also get separate arenas, whose free memory the event loop cannot reuse.
"""

from __future__ import annotations

import ctypes
import sys
from collections.abc import Mapping
from typing import Final

_TRIM_THRESHOLD, _MMAP_THRESHOLD, _ARENA_MAX = -1, -3, -8  # <malloc.h>
_SETTINGS: Final = {_TRIM_THRESHOLD: 32 << 20, _MMAP_THRESHOLD: 16 << 20, _ARENA_MAX: 1}
_VARIABLES: Final = ("MALLOC_TRIM_THRESHOLD_", "MALLOC_MMAP_THRESHOLD_", "MALLOC_ARENA_MAX")


def tune_allocator(environment: Mapping[str, str]) -> None:
    """Apply the settings, unless the C library is not glibc or the environment configures its allocator.

    Call this before starting any thread, because existing arenas are kept.
    """
    tunables = environment.get("GLIBC_TUNABLES", "")
    if sys.platform != "linux" or "glibc.malloc." in tunables or any(name in environment for name in _VARIABLES):
        return
    library = ctypes.CDLL(None)
    if hasattr(library, "gnu_get_libc_version"):
        for parameter, value in _SETTINGS.items():
            library.mallopt(parameter, value)
