"""Runs work that is written as a generator of slices, for callers that need not yield to an event loop."""

from __future__ import annotations

from collections.abc import Generator
from typing import TypeVar

T = TypeVar("T")


def run_to_completion(slices: Generator[object, None, T]) -> T:
    """Run all slices and return the result."""
    while True:
        try:
            next(slices)
        except StopIteration as end:
            result: T = end.value
            return result
