"""Tunes the cyclic garbage collector for a long-running server.

Collection is disabled during startup, and the objects created by then are frozen, since they live until exit. The young
generation is larger than Python's default, which one burst of requests would exceed. The middle generation is collected
more often than by default, which limits a scan to 30,000 objects (3 to 18 ms).

A full collection scans every live object. With 10,000 watch streams that can take long enough to lose leadership, and
it frees almost nothing, because calls and connections leave no cycles behind (`tests/node/test_cycles.py`). It is
therefore due only after some 40 million new objects, and `FullCollections` defers it further while the heap is large
and not growing.
"""

import gc
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Final

THRESHOLDS: Final = (10_000, 1, 2_000)
_SMALL_HEAP_BLOCKS: Final = 500_000
_GROWTH_MAX: Final = 1.5
_CHECK_INTERVAL: Final = 100
_DEFERRED_MAX: Final = 100 * THRESHOLDS[2]
"""A few cycles can hold large buffers without a visible rise in the block count, so deferral is not unlimited."""


def collector_warnings() -> list[str]:
    """Report an interpreter whose incremental collector ignores these settings. Distributions still ship them."""
    warning = (
        "the garbage collector of Python 3.14.0 to 3.14.4 can pause a member with many connections or watches for "
        "hundreds of milliseconds: upgrade Python to 3.14.5 or later"
    )
    return [warning] if sys.version_info[:3] < (3, 14, 5) else []


class FullCollections:
    """A `gc.callbacks` entry that defers a due full collection of a large heap until the heap has grown by half."""

    def __init__(self) -> None:
        self._baseline_blocks = sys.maxsize  # the smallest heap seen since the collection became due

    def __call__(self, phase: str, info: dict[str, int]) -> None:
        if phase != "stop":
            return
        if info["generation"] == 2:
            self._baseline_blocks = sys.maxsize
            gc.set_threshold(*THRESHOLDS)
            return
        young, middle, full = gc.get_threshold()
        if 0 < gc.get_count()[2] == full < _DEFERRED_MAX:  # Python collects once the count exceeds the threshold
            blocks = sys.getallocatedblocks()
            self._baseline_blocks = min(self._baseline_blocks, blocks)
            if _SMALL_HEAP_BLOCKS < blocks < self._baseline_blocks * _GROWTH_MAX:
                gc.set_threshold(young, middle, full + _CHECK_INTERVAL)


class FreeLists:
    """Empties Python's lists of reusable objects after a burst. Each such object keeps an arena of 1 MiB in use."""

    def __init__(self) -> None:
        self._peak_blocks = 0

    def clear_if_due(self) -> None:
        """Run a full collection, which clears them, once a large heap has become small enough for that to be quick."""
        blocks = sys.getallocatedblocks()
        self._peak_blocks = max(self._peak_blocks, blocks)
        if blocks < _SMALL_HEAP_BLOCKS and 2 * blocks < self._peak_blocks:
            self._peak_blocks = blocks
            gc.collect()


@contextmanager
def paused() -> Iterator[None]:
    """Disable garbage collection within the block."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


def paused_if_settled() -> AbstractContextManager[None]:
    """Like `paused`, but only after `settle`, so that an embedded member does not affect its host's collector."""
    return paused() if _is_settled() else nullcontext()


def _is_settled() -> bool:
    return any(isinstance(callback, FullCollections) for callback in gc.callbacks)


def settle() -> None:
    """Freeze all existing objects and apply the settings above. Call this once, after startup."""
    gc.freeze()
    if not _is_settled():
        gc.callbacks.append(FullCollections())
    gc.set_threshold(*THRESHOLDS)
    gc.enable()


def settle_with_full_collections() -> None:
    """Like `settle`, but full collections keep Python's own schedule.

    This suits the gRPC proxy. It has no leadership to lose, and its connections to failed members do leave cycles.
    """
    gc.freeze()
    gc.set_threshold(*THRESHOLDS[:2])
