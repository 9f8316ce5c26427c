"""The wait of those who read the engine itself, which lags while a large deletion is written behind."""

from __future__ import annotations

from typing import Final

import trio

from trioetcd.storage.machine import StateMachine

_LOOK_SECONDS: Final = 0.02


async def wait_written(machine: StateMachine) -> None:
    """Return once the engine has what is applied now, and a revision that is not compacted; mostly it has."""
    index = machine.applied.index
    while machine.written.index < index or machine.store.written_revision < machine.store.compact_revision:  # noqa: ASYNC110 # rare, and long
        await trio.sleep(_LOOK_SECONDS)
