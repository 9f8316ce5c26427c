"""Parses `--auto-compaction-mode` and `--auto-compaction-retention`, using etcd's syntax.

mode       retention     history kept
periodic   10            the last 10 hours
periodic   5m            the last 5 minutes
revision   1000          the last 1000 revisions
either     0             everything; automatic compaction is disabled
"""

from typing import Final, NamedTuple

from trioetcd.config.errors import ConfigError
from trioetcd.config.values import duration_seconds

PERIOD_SECONDS_MIN: Final = 0.01
"""The minimum retention. The compactor runs ten times per period, so shorter periods would keep it busy."""

_HOUR_SECONDS: Final = 3600.0


class PeriodicCompaction(NamedTuple):
    """Keep the history of the last `period_seconds`."""

    period_seconds: float


class RevisionCompaction(NamedTuple):
    """Keep a fixed number of recent revisions."""

    revisions: int


type AutoCompaction = PeriodicCompaction | RevisionCompaction


def parse_auto_compaction(mode: str, retention: str) -> AutoCompaction | None:
    """Return the retention policy, or None if automatic compaction is disabled. Raises `ConfigError` if invalid."""
    number = _number(retention or "0")
    if mode == "revision":
        revisions = number if number is not None else int(_duration_seconds(retention) * 1_000_000_000)
        return RevisionCompaction(revisions) if revisions else None
    period_seconds = number * _HOUR_SECONDS if number is not None else _duration_seconds(retention)
    if 0 < period_seconds < PERIOD_SECONDS_MIN:
        raise ConfigError(
            f"--auto-compaction-retention={retention} is too short; expected 10ms or more, or 0 to disable it"
        )
    return PeriodicCompaction(period_seconds) if period_seconds else None


def _number(retention: str) -> int | None:
    return int(retention) if retention.isascii() and retention.isdigit() else None


def _duration_seconds(retention: str) -> float:
    try:
        return duration_seconds(retention)
    except ConfigError as error:
        raise ConfigError(
            f"--auto-compaction-retention={retention}: expected a number (hours, or revisions) or a duration such as 5m"
        ) from error
