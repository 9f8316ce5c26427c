"""Keeps a forked child from holding this process's locks and data files.

An `flock` lasts until every copy of its descriptor is closed, and a start is refused while another process has the WAL
open. So a worker that an embedded member's host has forked would keep the member from starting again.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_PRIVATE: Final[set[int]] = set()


def make_private(descriptor: int) -> int:
    """Withhold the descriptor from forked children. It must be closed with `close_private`."""
    _PRIVATE.add(descriptor)
    return descriptor


def close_private(descriptor: int) -> None:
    _PRIVATE.discard(descriptor)
    os.close(descriptor)


@contextmanager
def private(descriptor: int) -> Iterator[None]:
    """Withhold the descriptor from forked children, and close it when the block exits."""
    make_private(descriptor)
    try:
        yield
    finally:
        close_private(descriptor)


def _release_in_child() -> None:
    """The numbers stay taken, so that an inherited object can neither write to nor close a file of the child."""
    if _PRIVATE:
        null = os.open(os.devnull, os.O_RDONLY)
        for descriptor in _PRIVATE:
            os.dup2(null, descriptor, inheritable=False)
        os.close(null)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_release_in_child)
