"""Reproducible runs on virtual time with a seeded scheduler."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final, TypeVar

import trio
import trio.testing
from trio._core import _run

__all__ = ["simulate"]

T = TypeVar("T")

_SCHEDULER: Final = vars(_run)
"""Trio has no public API for seeding its scheduler. Its Hypothesis integration uses the same two variables."""


def simulate(function: Callable[..., Awaitable[T]], *args: object, seed: int = 0) -> T:
    """Run an async function on virtual time with a seeded Trio scheduler, and return its result.

    Runs with the same seed are identical, provided that the function's own randomness is also seeded.
    """
    with seeded_scheduler(seed):
        return trio.run(function, *args, clock=trio.testing.MockClock(autojump_threshold=0))


@contextmanager
def seeded_scheduler(seed: int) -> Iterator[None]:
    """Make the order in which Trio runs ready tasks a function of `seed`, for the duration of the block."""
    random_state, deterministic = _SCHEDULER["_r"].getstate(), _SCHEDULER["_ALLOW_DETERMINISTIC_SCHEDULING"]
    _SCHEDULER["_r"].seed(seed)
    _SCHEDULER["_ALLOW_DETERMINISTIC_SCHEDULING"] = True
    try:
        yield
    finally:
        _SCHEDULER["_r"].setstate(random_state)
        _SCHEDULER["_ALLOW_DETERMINISTIC_SCHEDULING"] = deterministic
