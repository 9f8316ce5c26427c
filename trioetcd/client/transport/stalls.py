"""A timeout that does not blame a server for this program's own stalls.

A dial takes many iterations of the event loop. If each of them waits for the GIL, the dial outlasts a plain timeout
although the server responds immediately, and so does every later dial.
"""

import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Final

import trio

from trioetcd.client.blocks import Tasks

_STEPS: Final = 32
"""More than the iterations of a dial with a lookup and a TLS handshake, which are about 20."""
_STRETCH_MAX: Final = 20
"""Stalls extend a timeout to at most this multiple."""


def has_mock_clock() -> bool:
    """Return True if time is simulated, so that neither a stall nor a suspend can distort it."""
    testing = sys.modules.get("trio.testing")  # slow to import, and incomplete while another thread imports it
    return isinstance(trio.lowlevel.current_clock(), getattr(testing, "MockClock", ()))


def move_on_after_running(seconds: float, tasks: Tasks) -> AbstractContextManager[trio.CancelScope]:
    """Like `trio.move_on_after`, but measured in steps that each count the same, however late they end."""
    return trio.move_on_after(seconds) if has_mock_clock() else _move_on_after_steps(seconds, tasks)


@contextmanager
def _move_on_after_steps(seconds: float, tasks: Tasks) -> Iterator[trio.CancelScope]:
    counting = trio.CancelScope()

    async def count() -> None:
        with counting:
            for _ in range(_STEPS):
                await trio.sleep(seconds / _STEPS)
            scope.cancel()

    with trio.move_on_after(seconds * _STRETCH_MAX) as scope:
        if not tasks.is_over:
            tasks.start_soon(count)
        try:
            yield scope
        finally:
            counting.cancel()
