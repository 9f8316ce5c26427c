"""RFC 3339 timestamps for peer probes."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Final

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def format_time(seconds: float) -> str:
    """Format a Unix timestamp, for example as `2026-11-21T08:58:18.011000Z`."""
    return (_EPOCH + timedelta(seconds=seconds)).isoformat().replace("+00:00", "Z")


def parse_time(text: str) -> float:
    """Parse an RFC 3339 time into a Unix timestamp with microsecond precision, or raise `ValueError`."""
    head, dot, rest = text.partition(".")
    digits = len(rest) - len(rest.lstrip("0123456789"))
    if dot:
        text = f"{head}.{rest[: min(digits, 6)]:0<6}{rest[digits:]}"
    return (datetime.fromisoformat(text) - _EPOCH).total_seconds()
