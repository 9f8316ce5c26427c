"""A fallback request parser that follows Go's net/http.

It runs only on requests that h11 rejects. Go accepts some of them, such as those with an empty Content-Length or a
non-ASCII target, and has its own error responses for the others.
"""

from __future__ import annotations

import re
from typing import Final

from trioetcd.net.http11.go_rules import check_target, make_request, parse_version
from trioetcd.net.http11.messages import BadRequest, Headers, Request

_TOKEN: Final = re.compile(rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")
_CONTROLS: Final = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]")
_DIGITS: Final = re.compile(rb"[0-9]{1,19}")
_SPACE: Final = b" \t"


def parse_go_head(head: bytes) -> Request:
    """Parse a request line and headers. Raises BadRequest with Go's error response."""
    lines = [line.removesuffix(b"\r") for line in head.rstrip(b"\r\n").split(b"\n")]
    method, target, version = _parse_request_line(lines[0])
    fields = _parse_fields(lines[1:])
    old = version < (1, 1)
    chunked = not old and _is_chunked(fields)
    length = _content_length(fields)
    headers: Headers = {}
    for name, value in fields:
        headers[name] = headers[name] + b", " + value if name in headers else value
    if b"content-length" in headers and not chunked:
        headers[b"content-length"] = b"%d" % length
    request = make_request(method=method.decode("ascii"), target=target, headers=headers, version=version)
    for name, value in fields:
        if not _TOKEN.fullmatch(name):
            raise BadRequest(400, "invalid header name")
        if _CONTROLS.search(value):
            raise BadRequest(400, "invalid header value")
    return request


def _parse_request_line(line: bytes) -> tuple[bytes, bytes, tuple[int, int]]:
    method, _, rest = line.partition(b" ")
    target, space, protocol = rest.partition(b" ")
    if not space or not _TOKEN.fullmatch(method):
        raise BadRequest(400)
    version = parse_version(protocol)
    if version is None:
        raise BadRequest(400)
    check_target(method.decode("ascii"), target)
    return method, target, version


def _parse_fields(lines: list[bytes]) -> list[tuple[bytes, bytes]]:
    """Return (lowercase name, value) pairs, joining folded lines."""
    joined: list[bytes] = []
    for line in lines:
        if not line.startswith((b" ", b"\t")):
            joined.append(line)
        elif joined:
            joined[-1] = joined[-1].strip(_SPACE) + b" " + line.strip(_SPACE)
        else:
            raise BadRequest(400)
    fields = []
    for line in joined:
        name, colon, value = line.partition(b":")
        if not colon:
            raise BadRequest(400)
        if name:
            fields.append((name.lower(), value.strip(_SPACE)))
    return fields


def _is_chunked(fields: list[tuple[bytes, bytes]]) -> bool:
    encodings = [value for name, value in fields if name == b"transfer-encoding"]
    if encodings and (len(encodings) > 1 or encodings[0].lower() != b"chunked"):
        raise BadRequest(501, body="Unsupported transfer encoding")
    return bool(encodings)


def _content_length(fields: list[tuple[bytes, bytes]]) -> int:
    lengths = {value for name, value in fields if name == b"content-length"}
    if len(lengths) > 1:
        raise BadRequest(400)
    length = next(iter(lengths), b"")
    if not length:
        return 0
    if not _DIGITS.fullmatch(length):
        raise BadRequest(400)
    return int(length)
