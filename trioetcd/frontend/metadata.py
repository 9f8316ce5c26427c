"""Extracts call metadata from HTTP headers: the token, timeout and leader requirement."""

import re
from typing import Final

from trioetcd.api.errors import ApiError, Code
from trioetcd.api.go_compat import base64 as go_base64
from trioetcd.net.http11 import Headers
from trioetcd.node.calls import ANYONE, CallContext

TRACEPARENT: Final = b"traceparent"
_UNIT_NANOSECONDS: Final = {"H": 3600 * 10**9, "M": 60 * 10**9, "S": 10**9, "m": 10**6, "u": 1000, "n": 1}
_INT64_MAX: Final = (1 << 63) - 1
_UINT64_MAX: Final = (1 << 64) - 1
_TIMEOUT: Final = re.compile(rb"([+-]?[0-9]+)([HMSmun])")
_TIMEOUT_BYTES_MAX: Final = 64  # allows leading zeros while staying below Python's integer digit limit


def inline_metadata(headers: Headers) -> CallContext | None:
    """Return the context for an inline call, or None if the call needs a task for its timeout or binary metadata."""
    if b"-bin" in b" ".join(headers):  # binary metadata needs validation
        return None
    try:
        has_deadline = checked_timeout(headers) is not None
    except ApiError:
        return None
    return None if has_deadline else with_trace(call_context(headers, ANYONE), headers.get(TRACEPARENT))


def call_context(headers: Headers, anonymous: CallContext) -> CallContext:
    """Return the call's context, or the connection's `anonymous` context if the headers add nothing."""
    token = headers.get(b"grpc-metadata-token")
    if token is None:
        token = headers.get(b"authorization")
    if token is None:
        token = headers.get(b"grpc-metadata-authorization")
    require_leader = headers.get(b"grpc-metadata-hasleader") == b"true"
    if token is None and not require_leader:
        return anonymous
    text = None if token is None else token.decode("latin-1").strip(" \t").removeprefix("Bearer ")
    return anonymous.with_metadata(CallContext(token=text, require_leader=require_leader))


def with_trace(context: CallContext, traceparent: bytes | None) -> CallContext:
    """Attach the value of the `traceparent` header, if the request has one."""
    return context if traceparent is None else context._replace(traceparent=traceparent.decode("latin-1"))


def checked_timeout(headers: Headers) -> float | None:
    """Validate the metadata headers and return the timeout in seconds.

    Raises ApiError. Like etcd's gateway, callers check this before reading the body.
    """
    timeout = _timeout_seconds(headers)
    if b"-bin" in b" ".join(headers):  # a cheap test for rarely used headers
        _check_binaries(headers)
    return timeout


def _check_binaries(headers: Headers) -> None:
    """Check that metadata ending in `-Bin` is valid base64, with or without padding."""
    for name, value in headers.items():
        if name.startswith(b"grpc-metadata-") and name.endswith(b"-bin"):
            try:
                go_base64.decode(value, padded=len(value) % 4 == 0)
            except ValueError as error:
                canonical = b"-".join(part.capitalize() for part in name.split(b"-")).decode()
                raise ApiError(
                    Code.INVALID_ARGUMENT, f"invalid binary header {canonical}: the value must be base64"
                ) from error


def _timeout_seconds(headers: Headers) -> float | None:
    """Parse `Grpc-Timeout`, such as `5S` or `200m`. Zero means no timeout."""
    field = headers.get(b"grpc-timeout")
    if not field:
        return None
    field = field.partition(b", ")[0]  # the first value wins
    found = _TIMEOUT.fullmatch(field) if len(field) <= _TIMEOUT_BYTES_MAX else None
    if found is None or abs(amount := int(found[1])) > _INT64_MAX:
        raise ApiError(Code.INVALID_ARGUMENT, f"invalid grpc-timeout: {field.decode(errors='surrogateescape')}")
    nanoseconds = amount * _UNIT_NANOSECONDS[found[2].decode()] & _UINT64_MAX  # overflows like Go's time.Duration
    return (nanoseconds if nanoseconds <= _INT64_MAX else nanoseconds - _UINT64_MAX - 1) * 1e-9 or None
