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
_NEAR_SECONDS: Final = 0.0015
"""Other members' answers are polled for where they usually come within this time."""
_WEIGHT: Final = 0.05  # of the newest answer in the average of how soon they came


class RecentAnswers:
    """Recent rounds, to predict the next: whether a burst is coming, and how soon other members answer."""

    __slots__ = ("_average_seconds", "last_requests")

    def __init__(self) -> None:
        self._average_seconds = 0.0
        self.last_requests = 0

    def note(self, *, seconds: float, requests: int) -> None:
        """Note that so many requests were answered together, the oldest after `seconds`."""
        seconds = min(seconds, 2 * _NEAR_SECONDS)  # a disk or a member is very slow now and then
        self._average_seconds += (seconds - self._average_seconds) * _WEIGHT
        self.last_requests = requests

    def is_burst(self, waiting: int) -> bool:
        """True if more requests are to be expected than `waiting`: clients answered together ask together."""
        return waiting >= _BURST_MIN or (waiting > 0 and self.last_requests >= _BURST_MIN)

    @property
    def is_next_near(self) -> bool:
        """True if busy-polling for other members' answers pays: recent ones came soon, for few requests each."""
        return self.last_requests < _BURST_MIN and self._average_seconds < _NEAR_SECONDS


async def gather(waiting: Sized) -> None:
    """Return once no more requests of a burst arrive in `waiting`. A checkpoint only if there is a burst."""
    before = 0
    while _BURST_MIN <= len(waiting) < _BURST_MAX and len(waiting) - before >= _BURST_MIN // 2:
        before = len(waiting)
        await trio.lowlevel.checkpoint()
        await trio.lowlevel.checkpoint()
