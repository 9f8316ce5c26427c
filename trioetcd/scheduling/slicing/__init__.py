"""Splits large requests into slices, so that other requests are served in between.

Work that grows with the data is a generator that yields after each slice. This module is synchronous, so that storage
and the codecs can use it. `slicing/runner.py` runs such generators in a task, one slice per event loop iteration.
Slices are measured in keys and bytes rather than time, so that simulations are repeatable.
"""

import sys
from collections.abc import Generator
from typing import Final, NamedTuple

type Slices[T] = Generator[None, None, T]
"""Work in slices. The generator's return value is the result."""


class SliceSize(NamedTuple):
    """The size of a slice for each kind of work. Each takes a few milliseconds."""

    keys: int = 1_000  # looked up in the index, or sorted
    records: int = 250  # read from the engine
    deletions: int = 1_000  # applied in one slice
    tombstones: int = 250  # written in the background after a large deletion
    size_bytes: int = 1 << 20  # read or encoded


SLICE_SIZE: Final = SliceSize()
"""The production size. Simulations use smaller slices."""

UNLIMITED: Final = SliceSize(keys=sys.maxsize, records=sys.maxsize, size_bytes=sys.maxsize)


class SliceBudget:
    """How much the current slice may still read."""

    __slots__ = ("keys", "records", "size_bytes")

    def __init__(self, size: SliceSize) -> None:
        self.keys = size.keys
        self.records = size.records
        self.size_bytes = size.size_bytes

    @property
    def is_spent(self) -> bool:
        return self.keys <= 0 or self.records <= 0 or self.size_bytes <= 0

    def cost(self, size: SliceSize) -> int:
        """Return the work done so far, as a number of records read. `size` is what the budget began with."""
        return (size.keys - self.keys) // 4 + size.records - self.records + (size.size_bytes - self.size_bytes) // 2048


class Unfinished[T]:
    """Work that needs more slices. Dropping it closes the generator, which releases its resources."""

    __slots__ = ("slices",)

    def __init__(self, slices: Slices[T]) -> None:
        self.slices = slices


def first_slice[T](slices: Slices[T]) -> T | Unfinished[T]:
    """Run one slice, and return the result if the work is complete."""
    try:
        next(slices)
    except StopIteration as end:
        result: T = end.value
        return result
    return Unfinished(slices)


def run_to_completion[T](slices: Generator[object, None, T]) -> T:
    """Run all slices and return the result, for callers that need not yield to an event loop."""
    while True:
        try:
            next(slices)
        except StopIteration as end:
            result: T = end.value
            return result


def complete[T](result: T | Unfinished[T]) -> T:
    """Run any remaining slices and return the result."""
    return run_to_completion(result.slices) if isinstance(result, Unfinished) else result
