"""Lets direct readers of the engine wait for a large deletion to be written."""

from __future__ import annotations

from typing import Final

import trio

from trioetcd.storage.machine import StateMachine

_POLL_SECONDS: Final = 0.02


async def wait_written(machine: StateMachine) -> None:
    """Wait until the engine has all currently applied entries and has reached the compaction revision."""
    index = machine.applied.index
    while machine.written.index < index or machine.store.written_revision < machine.store.compact_revision:  # noqa: ASYNC110 # rare, so polling is adequate
        await trio.sleep(_POLL_SECONDS)
