"""Group commit: a round waits for the requests that are just being read, so that they share its cost.

Many clients that each wait for an answer send their next request in one burst, right after a round was answered, and
reading the burst takes some turns of the scheduler. A round that started after the first of these turns would leave
the others to the next one, and from then on two rounds would alternate, each with half the clients. Measured with puts
at 64 connections: 61 instead of 30 requests a sync, and about a tenth more throughput; at 16, a quarter more. With
ranges on three members, a seventh more at 64 and a tenth more at 256.

A few requests do not wait. A request starts a turn after its bytes came, or two where its task is woken for it.
"""

from __future__ import annotations

from collections.abc import Sized
from typing import Final

import trio

_BURST_MIN: Final = 4
_BURST_MAX: Final = 512
"""Requests for which a round waits at most. It gains little from more: each costs it less than a microsecond."""


async def gather(waiting: Sized) -> None:
    """Return once no more requests of a burst arrive in `waiting`. A checkpoint only if there is a burst."""
    before = 0
    while _BURST_MIN <= len(waiting) < _BURST_MAX and len(waiting) - before >= _BURST_MIN // 2:
        before = len(waiting)
        await trio.lowlevel.checkpoint()
        await trio.lowlevel.checkpoint()
