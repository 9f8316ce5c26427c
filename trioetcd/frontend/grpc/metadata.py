"""Extracts gRPC call metadata from request headers."""

import re
from functools import lru_cache
from typing import Final

from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.frontend.grpc.status import internal
from trioetcd.frontend.metadata import TRACEPARENT, with_trace
from trioetcd.metrics import UNKNOWN_VERSION
from trioetcd.net.http2 import RequestHeaders, Stream, decode_string
from trioetcd.node.calls import ANYONE, CallContext

TIMEOUT: Final = b"grpc-timeout"
_TIMEOUT: Final = re.compile(rb"([0-9]{1,8})([HMSmun])")
_UNIT_SECONDS: Final = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}


def context_of(head: RequestHeaders) -> CallContext:
    """Return the call's token, leader requirement and trace context, or `ANYONE` if it has none."""
    token = head.first(b"token")
    if token is None:
        token = head.first(b"authorization")
    require_leader = head.first(b"hasleader") == b"true"
    if token is None and not require_leader:
        return with_trace(ANYONE, head.first(TRACEPARENT))
    text = None if token is None else token.decode("latin-1").strip(" \t").removeprefix("Bearer ")
    return with_trace(CallContext(token=text, require_leader=require_leader), head.first(TRACEPARENT))


def client_version_of(head: RequestHeaders) -> str:
    """Return the API version that the client reports. Raises ApiError if it is not valid UTF-8."""
    version = head.first(b"client-api-version")
    if version is None:
        return UNKNOWN_VERSION
    try:
        return version.decode()
    except UnicodeDecodeError as error:
        raise ApiError.of(ErrorKind.INVALID_CLIENT_API_VERSION) from error


def timeout_seconds(stream: Stream) -> float | None:
    """Return the call's timeout, if any. Raises ApiError."""
    encoded = stream.encoded_varying  # set if the header cache extracted the timeout
    if encoded is None:
        return parse_timeout(stream.head.first(TIMEOUT))
    return _seconds_of(encoded)


def is_expired(seconds: float | None) -> bool:
    """Return True for a timeout so short that it elapsed while the request was being parsed."""
    return seconds is not None and seconds <= _UNIT_SECONDS[b"u"]


@lru_cache(maxsize=4096)  # a client with a fixed timeout sends a few hundred distinct values
def _seconds_of(encoded: bytes) -> float | None:
    return parse_timeout(decode_string(encoded))


def parse_timeout(value: bytes | None) -> float | None:
    """Convert a `grpc-timeout` value to seconds. Raises ApiError."""
    if value is None:
        return None
    found = _TIMEOUT.fullmatch(value)
    if found is None:
        raise internal(f"malformed grpc-timeout: {value.decode('latin-1')!r}")
    return int(found[1]) * _UNIT_SECONDS[found[2]]
