"""Serializes responses, encoding their constant parts only once."""

import time
from collections.abc import Callable
from typing import Final

import trio

from trioetcd.net.http11.messages import REASONS, BadRequest, HeaderList

CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
LAST_CHUNK = b"0\r\n\r\n"
ONE_CHUNK = b"%bDate: %b\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%b\r\n" + LAST_CHUNK
"""Template for a single-chunk response. The arguments are the headers, date, chunk size and chunk."""

_HEADS_MAX: Final = 32
_DAYS: Final = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_MONTHS: Final = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")


def prepare_head(status: int, headers: HeaderList) -> bytes:
    """Encode the status line and constant headers. The Date and framing headers are added later."""
    fields = b"".join(b"%b: %b\r\n" % item for item in headers)
    return b"HTTP/1.1 %d %b\r\n%b" % (status, REASONS.get(status, b"status"), fields)


def bad_request(error: BadRequest, *, date: bytes) -> bytes:
    """Encode the response to a malformed request as Go's server does.

    Go omits Date and Content-Length, except in responses without a body (417 Expectation Failed).
    """
    line, body = error.text.encode("latin-1", "replace"), error.body.encode("latin-1", "replace")
    if not body:
        return b"HTTP/1.1 %b\r\nConnection: close\r\nDate: %b\r\nContent-Length: 0\r\n\r\n" % (line, date)
    return b"HTTP/1.1 %b\r\nContent-Type: text/plain; charset=utf-8\r\nConnection: close\r\n\r\n%b" % (line, body)


def _format_date(second: int) -> bytes:
    """Format an HTTP date (RFC 9110 section 5.6.7), regardless of the locale."""
    date = time.gmtime(second)
    day, month = _DAYS[date.tm_wday], _MONTHS[date.tm_mon - 1]
    clock = f"{date.tm_hour:02}:{date.tm_min:02}:{date.tm_sec:02}"
    return f"{day}, {date.tm_mday:02} {month} {date.tm_year:04} {clock} GMT".encode()


class DateField:
    """Caches the Date header for one second. While `run` is active, it also caches complete response headers."""

    def __init__(self, now: Callable[[], float] = time.time) -> None:
        self._now = now
        self._second = -1
        self._value = b""
        self._starts: dict[bytes, dict[int, bytes]] = {}  # keyed by headers and body size
        self._is_used: trio.Event | None = None  # set while `run` is active

    def value(self) -> bytes:
        """Return the current time as an HTTP date."""
        second = int(self._now())
        if second != self._second:
            self._second, self._value = second, _format_date(second)
        return self._value

    def response(self, head: bytes, body: bytes) -> bytes:
        """Encode a complete response. `head` must come from `prepare_head`."""
        try:
            return self._starts[head][len(body)] + body
        except KeyError:
            start = b"%bDate: %b\r\nContent-Length: %d\r\n\r\n" % (head, self.value(), len(body))
        if self._is_used is not None and len(self._starts) < _HEADS_MAX:
            self._starts.setdefault(head, {})[len(body)] = start
            self._is_used.set()
        return start + body

    async def run(self) -> None:
        """Clear the header cache whenever the second changes, until canceled."""
        try:
            while True:
                self._starts, self._is_used = {}, trio.Event()
                await self._is_used.wait()
                await trio.sleep(min(max(self._second + 1 - self._now(), 0), 1))
        finally:
            self._starts, self._is_used = {}, None
