"""Tunes glibc's allocator for a server that allocates and frees large buffers continuously.

By default, glibc maps large blocks individually and returns the top of the heap to the kernel as soon as it is free.
Each batch of writes and each page of a listing then takes page faults for memory that the previous one released, which
costs up to a quarter of the CPU time. Threads also get separate arenas, whose free memory the event loop cannot reuse.

glibc does not return free memory from the middle of the heap unless asked, which `release_free_memory` does.
"""

import ctypes
import mmap
import sys
from collections.abc import Mapping
from typing import Final

import trio

from trioetcd.util.gc_tuning import FreeLists

_TRIM_THRESHOLD, _MMAP_THRESHOLD, _ARENA_MAX = -1, -3, -8  # <malloc.h>
_SETTINGS: Final = {_TRIM_THRESHOLD: 32 << 20, _MMAP_THRESHOLD: 16 << 20, _ARENA_MAX: 1}
_FRUGAL_SETTINGS: Final = {_TRIM_THRESHOLD: 128 << 10, _MMAP_THRESHOLD: 128 << 10}
_VARIABLES: Final = ("MALLOC_TRIM_THRESHOLD_", "MALLOC_MMAP_THRESHOLD_", "MALLOC_ARENA_MAX")

RELEASE_INTERVAL_SECONDS: Final = 10.0
_RELEASE_BYTES_MIN: Final = 16 << 20


def tune_allocator(environment: Mapping[str, str]) -> None:
    """Apply the settings, unless the C library is not glibc or the environment configures its allocator.

    Call this before starting any thread, because existing arenas are kept.
    """
    _apply(_SETTINGS, environment)


def stop_keeping_buffers(environment: Mapping[str, str]) -> None:
    """Return each large buffer to the kernel when it is freed, which a small memory limit needs.

    In the heap, a burst of large writes leaves up to 30 MiB of holes, and that is enough to kill a full member.
    A higher threshold saves CPU time, but at 400 or 900 KiB, the `burst` of `tests.memory` can kill a member.
    """
    _apply(_FRUGAL_SETTINGS, environment)


def _apply(settings: Mapping[int, int], environment: Mapping[str, str]) -> None:
    if (library := _default_glibc(environment)) is not None:
        for parameter, value in settings.items():
            library.mallopt(parameter, value)


async def release_free_memory(environment: Mapping[str, str]) -> None:
    """Return free pages to the kernel until cancelled. Does nothing where `tune_allocator` does nothing."""
    if (library := _default_glibc(environment)) is not None:
        heap, free_lists = _Heap(library), FreeLists()
        while True:
            await trio.sleep(RELEASE_INTERVAL_SECONDS)
            free_lists.clear_if_due()
            await trio.to_thread.run_sync(heap.trim_if_due)


def _default_glibc(environment: Mapping[str, str]) -> ctypes.CDLL | None:
    tunables = environment.get("GLIBC_TUNABLES", "")
    if sys.platform != "linux" or "glibc.malloc." in tunables or any(name in environment for name in _VARIABLES):
        return None
    library = ctypes.CDLL(None)
    return library if hasattr(library, "gnu_get_libc_version") else None


class _Heap:
    """Trims the heap only if that may release much memory, because other threads cannot allocate during a trim."""

    def __init__(self, library: ctypes.CDLL) -> None:
        self._library = library
        # Both return ten counters. The older function's wrap around at 4 GiB, which at worst causes one more trim.
        is_recent = hasattr(library, "mallinfo2")
        self._mallinfo = library.mallinfo2 if is_recent else library.mallinfo
        counters = (ctypes.c_size_t if is_recent else ctypes.c_uint) * 10
        self._mallinfo.restype = type("Mallinfo", (ctypes.Structure,), {"_fields_": [("counters", counters)]})
        self._free_bytes_min = 0  # since the last trim
        self._touched_bytes = 0  # at the last trim

    def trim_if_due(self) -> None:
        import resource  # noqa: PLC0415 # not available on Windows

        free_bytes = self._mallinfo().counters[8]  # fordblks, which includes the pages that were already released
        touched_bytes = resource.getrusage(resource.RUSAGE_SELF).ru_minflt * mmap.PAGESIZE
        # A burst between two checks leaves the free bytes unchanged, but it has to fault the released pages in again.
        if max(free_bytes - self._free_bytes_min, touched_bytes - self._touched_bytes) >= _RELEASE_BYTES_MIN:
            self._library.malloc_trim(0)
            self._free_bytes_min, self._touched_bytes = self._mallinfo().counters[8], touched_bytes
        self._free_bytes_min = min(self._free_bytes_min, free_bytes)
