"""Parses booleans and durations in the syntax of Go's command-line flags."""

import re
from typing import Final

_DURATION: Final = re.compile(r"([0-9]+(?:\.[0-9]*)?|\.[0-9]+)(ns|us|µs|ms|s|m|h)")
_SECONDS: Final = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
BOOLEANS: Final = {
    **dict.fromkeys(("1", "t", "T", "true", "TRUE", "True"), True),
    **dict.fromkeys(("0", "f", "F", "false", "FALSE", "False"), False),
}
"""The strings accepted by Go's strconv.ParseBool."""


def duration_seconds(text: str) -> float:
    """Convert a duration such as `1h30m`, `100ms` or `0` to seconds. Raises ValueError if it is invalid."""
    if text == "0":
        return 0.0
    parts = _DURATION.findall(text)
    if not parts or "".join(number + unit for number, unit in parts) != text:
        raise ValueError(f"{text!r} is not a duration; expected a value such as 10m, 1.5s or 100ms")
    return sum(float(number) * _SECONDS[unit] for number, unit in parts)
