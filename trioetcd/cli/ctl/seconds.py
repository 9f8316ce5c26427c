"""The parameter type for a time, given as a number of seconds, such as `30`, or a duration, such as `30s`."""

from math import inf
from typing import Any

import click

from trioetcd.util.go_values import duration_seconds


class Seconds(click.ParamType[float]):
    """A time within bounds, converted to seconds. If it `is_whole`, as the TTL of a lease is, it becomes an `int`."""

    name = "seconds"

    def __init__(self, *, minimum: float = -inf, maximum: float = inf, is_whole: bool = True) -> None:
        self._minimum = minimum
        self._maximum = maximum
        self.is_whole = is_whole

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        try:
            seconds = self._parse(str(value).strip())
        except ValueError, OverflowError:
            kind = "a whole number" if self.is_whole else "a number"
            self.fail(f"{value!r} is not {kind} of seconds; expected a value such as 600 or 10m", param, ctx)
        if seconds < self._minimum:
            self.fail(f"the time must be at least {self._minimum}s", param, ctx)
        if seconds > self._maximum:
            self.fail(f"the time must be at most {self._maximum}s", param, ctx)
        return seconds

    def _parse(self, text: str) -> float:
        has_unit = text[-1:].isalpha()
        if not self.is_whole:
            return duration_seconds(text if has_unit else f"{text}s")
        if not has_unit:
            return int(text)
        seconds = round(duration_seconds(text), 9)  # 1.1h is not exact in binary
        if seconds != int(seconds):
            raise ValueError(text)
        return int(seconds)
