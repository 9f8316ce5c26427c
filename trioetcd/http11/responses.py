"""Responses as bytes. What is the same for every response of a kind is encoded once."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

import trio

from trioetcd.http11.messages import REASONS, BadRequest, HeaderList

CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
LAST_CHUNK = b"0\r\n\r\n"
ONE_CHUNK = b"%bDate: %b\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%b\r\n" + LAST_CHUNK
"""A stream of one chunk: its head, the date, and the chunk with its size."""

_HEADS_MAX: Final = 32
_DAYS: Final = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_MONTHS: Final = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")


def prepare_head(status: int, headers: HeaderList) -> bytes:
    """The constant part of a response: status line and fields, to which Date and the framing are added."""
    fields = b"".join(b"%b: %b\r\n" % item for item in headers)
    return b"HTTP/1.1 %d %b\r\n%b" % (status, REASONS.get(status, b"status"), fields)


def bad_request(error: BadRequest, *, date: bytes) -> bytes:
    """The answer to what is not HTTP, in the shape of Go's server: no length, the end of the connection ends it.

    An answer without a body (417, to an unknown expectation) is an ordinary one there, and has both date and length.
    """
    line, body = error.text.encode("latin-1", "replace"), error.body.encode("latin-1", "replace")
    if not body:
        return b"HTTP/1.1 %b\r\nConnection: close\r\nDate: %b\r\nContent-Length: 0\r\n\r\n" % (line, date)
    return b"HTTP/1.1 %b\r\nContent-Type: text/plain; charset=utf-8\r\nConnection: close\r\n\r\n%b" % (line, body)


def _written_date(second: int) -> bytes:
    """A time as RFC 9110 section 5.6.7 writes it, whatever the locale."""
    date = time.gmtime(second)
    day, month = _DAYS[date.tm_wday], _MONTHS[date.tm_mon - 1]
    clock = f"{date.tm_hour:02}:{date.tm_min:02}:{date.tm_sec:02}"
    return f"{day}, {date.tm_mday:02} {month} {date.tm_year:04} {clock} GMT".encode()


class DateField:
    """The value of the Date field, formatted once a second. While `run` runs, so are the starts of responses."""

    def __init__(self, now: Callable[[], float] = time.time) -> None:
        self._now = now
        self._second = -1
        self._value = b""
        self._starts: dict[bytes, dict[int, bytes]] = {}  # by head and size of the body; of this second
        self._is_used: trio.Event | None = None  # while `run` runs

    def value(self) -> bytes:
        """The present time."""
        second = int(self._now())
        if second != self._second:
            self._second, self._value = second, _written_date(second)
        return self._value

    def response(self, head: bytes, body: bytes) -> bytes:
        """A whole response; `head` is made by `prepare_head`. A start that is kept saves 3,000 instructions."""
        try:
            return self._starts[head][len(body)] + body
        except KeyError:
            start = b"%bDate: %b\r\nContent-Length: %d\r\n\r\n" % (head, self.value(), len(body))
        if self._is_used is not None and len(self._starts) < _HEADS_MAX:
            self._starts.setdefault(head, {})[len(body)] = start
            self._is_used.set()
        return start + body

    async def run(self) -> None:
        """Drop the starts when their second ends, until cancelled."""
        try:
            while True:
                self._starts, self._is_used = {}, trio.Event()
                await self._is_used.wait()
                await trio.sleep(min(max(self._second + 1 - self._now(), 0), 1))
        finally:
            self._starts, self._is_used = {}, None
