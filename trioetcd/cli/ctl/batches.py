"""Writes a batch to a server whose limits for a transaction are unknown."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

from trioetcd.api import messages as m
from trioetcd.client import InvalidArgument


async def write_in_parts(
    write: Callable[[Sequence[m.RequestOp]], Awaitable[object]], ops: Sequence[m.RequestOp]
) -> None:
    """Pass the operations to `write` in order, halving each batch that the server refuses as invalid."""
    try:
        await write(ops)
    except InvalidArgument:
        if len(ops) == 1:
            raise
        middle = len(ops) // 2
        await write_in_parts(write, ops[:middle])
        await write_in_parts(write, ops[middle:])
