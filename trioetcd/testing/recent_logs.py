"""The log of a test cluster, in memory."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from datetime import UTC, datetime
from heapq import merge
from itertools import count
from typing import Final

import trio

from trioetcd.config import LogConfig
from trioetcd.log import LogSink, make_logger
from trioetcd.testing.member import START_OF_TIME

_MEMBER_LINES_MAX: Final = 1000
_FAULT_LINES_MAX: Final = 10_000
"""Hours of `random_faults`."""


class RecentLogs:
    """Faults have their own limit, because an outage makes the members log enough to displace its cause."""

    def __init__(self) -> None:
        order, config = count(), LogConfig(format="console")
        self._members, self._faults = _Lines(order, _MEMBER_LINES_MAX), _Lines(order, _FAULT_LINES_MAX)
        self.member_log = make_logger(config, sink=self._members, now=_member_time)
        self.fault_log = make_logger(config, sink=self._faults, now=_member_time).bind(logger="test")

    def text(self) -> str:
        """Return all lines in order. Any thread may call this."""
        return b"".join(line for _, line in merge(self._members.lines.copy(), self._faults.lines.copy())).decode()

    def faults(self) -> str:
        return b"".join(line for _, line in self._faults.lines.copy()).decode()


class _Lines(LogSink):
    def __init__(self, order: Iterator[int], lines_max: int) -> None:
        super().__init__()
        self._order = order
        self.lines: deque[tuple[int, bytes]] = deque(maxlen=lines_max)

    def msg(self, line: bytes) -> None:
        self.lines.append((next(self._order), line))

    debug = info = warning = error = critical = msg


def _member_time() -> datetime:
    return datetime.fromtimestamp(START_OF_TIME + trio.current_time(), UTC)
