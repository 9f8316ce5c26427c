"""The default request parser, based on httptools (llhttp)."""

from __future__ import annotations

from functools import cache

import httptools

from trioetcd.net.http11.go_rules import make_request
from trioetcd.net.http11.messages import BadRequest, Headers, Request


def parse_head(head: bytes) -> Request:
    """Parse a request line and headers. Raises BadRequest."""
    found = _Head()
    parser = httptools.HttpRequestParser(found)
    try:
        parser.feed_data(head)
    except httptools.HttpParserUpgrade:
        pass  # llhttp stops after the headers of any upgrade request
    except httptools.HttpParserError as error:
        raise BadRequest(400) from error
    if not found.is_complete or head[:1] in b"\r\n":  # llhttp skips leading blank lines
        raise BadRequest(400)
    return make_request(
        method=parser.get_method().decode("ascii"),
        target=found.target,
        headers=found.headers,
        version=_version(parser.get_http_version()),
    )


class _Head:
    """Collects the results of llhttp's callbacks."""

    __slots__ = ("headers", "is_complete", "target")

    def __init__(self) -> None:
        self.target = b""
        self.headers: Headers = {}
        self.is_complete = False

    def on_url(self, url: bytes) -> None:
        self.target += url

    def on_header(self, name: bytes, value: bytes) -> None:
        name = name.lower()
        headers = self.headers
        headers[name] = headers[name] + b", " + value if name in headers else value

    def on_headers_complete(self) -> None:
        self.is_complete = True


@cache  # bounded: llhttp accepts only five versions
def _version(text: str) -> tuple[int, int]:
    major, _, minor = text.partition(".")
    return int(major), int(minor)
