"""Parameter types for a time, which users give as a number of seconds, such as `30`, or a duration, such as `30s`."""

import re
from typing import Any, Final

import click

from trioetcd.cli.ctl.settings import Duration
from trioetcd.util.go_values import duration_seconds

_NUMBER: Final = re.compile(r"[0-9]+(\.[0-9]+)?")


class Seconds(Duration):
    """A time that is not negative, converted to seconds."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        text = str(value).strip()
        return super().convert(f"{text}s" if _NUMBER.fullmatch(text) else value, param, ctx)


class WholeSeconds(click.types.IntParamType):
    """The TTL of a lease."""

    name = "seconds"

    def __init__(self, *, must_be_positive: bool = False) -> None:
        self._must_be_positive = must_be_positive

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            seconds = _whole_seconds(str(value).strip())
        except ValueError, OverflowError:
            self.fail(f"{value!r} is not a whole number of seconds; expected a value such as 600 or 10m", param, ctx)
        if self._must_be_positive and seconds < 1:
            self.fail("the time must be at least 1 second", param, ctx)
        return seconds


class PlainSeconds(click.types.IntParamType):
    """A TTL that etcd's tools accept only as a number. The error for a duration gives that number."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        text = str(value).strip()
        try:
            seconds = _whole_seconds(text)
        except ValueError, OverflowError:
            self.fail(f"{value!r} is not a whole number of seconds; expected a value such as 600", param, ctx)
        if text[-1].isalpha():
            self.fail(f"expected a number of seconds; for {text}, use {seconds}", param, ctx)
        return seconds


class PlainSecondsRange(click.IntRange):
    """Like `PlainSeconds`, with bounds."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        return super().convert(PlainSeconds().convert(value, param, ctx), param, ctx)


def _whole_seconds(text: str) -> int:
    if not text[-1:].isalpha():
        return int(text)
    seconds = round(duration_seconds(text), 9)  # 1.1h is not exact in binary
    if seconds != int(seconds):
        raise ValueError(text)
    return int(seconds)
