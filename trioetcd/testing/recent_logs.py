"""The log of a test cluster, in memory."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable
from datetime import UTC, datetime
from heapq import merge
from itertools import count
from typing import Final, NamedTuple

import trio

from trioetcd.config import LogConfig
from trioetcd.log import LogSink, make_logger
from trioetcd.testing.member import START_OF_TIME

_MEMBER_LINES_MAX: Final = 1000
_FAULT_LINES_MAX: Final = 10_000
"""Hours of `random_faults`."""
_PREFIX: Final = re.compile(r"^\S+ +(?:\w+ +test: )?")
"""The members' time, and the level and logger of a fault."""


class RecentLogs:
    """Faults have their own limit, because an outage makes the members log enough to displace its cause."""

    def __init__(self) -> None:
        self._order, config = count(), LogConfig(format="console")
        self._test_time: Callable[[], float] | None = None
        self._members, self._faults = _Lines(self._stamp, _MEMBER_LINES_MAX), _Lines(self._stamp, _FAULT_LINES_MAX)
        self.member_log = make_logger(config, sink=self._members, now=_member_time)
        self.fault_log = make_logger(config, sink=self._faults, now=_member_time).bind(logger="test")

    @property
    def has_test_begun(self) -> bool:
        return self._test_time is not None

    def begin_test(self, test_time: Callable[[], float]) -> None:
        """Note the time on the tested program's clock for each further line."""
        self._test_time = test_time

    def text(self) -> str:
        """Return all lines in order. Any thread may call this."""
        return b"".join(line.text for line in merge(self._members.lines.copy(), self._faults.lines.copy())).decode()

    def of_test(self, *, with_members: bool) -> str:
        """Return the lines since `begin_test`, in the local time that `logging` shows. Before that, return all."""
        if not self.has_test_begun:
            return self.text()
        lines = merge(self._members.lines if with_members else (), self._faults.lines)
        return "".join(
            f"{datetime.fromtimestamp(at, UTC).astimezone():%Y-%m-%d %H:%M:%S.%f}"[:-3]
            + _PREFIX.sub(" ", text.decode(), count=1)
            for _, at, text in lines
            if at is not None
        )

    def _stamp(self, text: bytes) -> _Line:
        return _Line(next(self._order), None if self._test_time is None else self._test_time(), text)


class _Line(NamedTuple):
    order: int
    test_time: float | None
    text: bytes


class _Lines(LogSink):
    def __init__(self, stamp: Callable[[bytes], _Line], lines_max: int) -> None:
        super().__init__()
        self._stamp = stamp
        self.lines: deque[_Line] = deque(maxlen=lines_max)

    def msg(self, line: bytes) -> None:
        self.lines.append(self._stamp(line))

    debug = info = warning = error = critical = msg


def _member_time() -> datetime:
    return datetime.fromtimestamp(START_OF_TIME + trio.current_time(), UTC)
