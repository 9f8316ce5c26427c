"""Types for CPU profiling."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Final, NamedTuple

PERIOD_SECONDS: Final = 0.01
"""The CPU time that one sample represents."""


class CodeLocation(NamedTuple):
    """A source line within a function."""

    function: str
    file: str
    line: int
    first_line: int


class ProfilerBusy(Exception):
    """Another profile is already being recorded."""


type SampleStacks = Callable[[float], Awaitable[Mapping[tuple[CodeLocation, ...], int]]]
"""Profiles for the given seconds and returns a count per stack (innermost frame first). May raise `ProfilerBusy`."""
