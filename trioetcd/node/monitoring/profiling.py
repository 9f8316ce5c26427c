"""The contents of a member's profile, and the request for one."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Final, NamedTuple

PERIOD_SECONDS: Final = 0.01
"""The processor time for which one sample stands."""


class CodeLocation(NamedTuple):
    """A line of a function."""

    function: str
    file: str
    line: int
    first_line: int


class ProfilerBusy(Exception):
    """Another profile is being made."""


SampleStacks = Callable[[float], Awaitable[Mapping[tuple[CodeLocation, ...], int]]]
"""Samples for so many seconds: how often each stack was seen, innermost place first. Raises `ProfilerBusy`."""
