"""The call's metadata, from the header fields of a request: token, deadline, and whether it requires a leader."""

from __future__ import annotations

import re
from typing import Final

from trioetcd.api import go_base64
from trioetcd.api.errors import ApiError, Code
from trioetcd.http11 import Headers
from trioetcd.node.calls import ANYONE, CallContext

TRACEPARENT: Final = b"traceparent"
_UNIT_NANOSECONDS: Final = {"H": 3600 * 10**9, "M": 60 * 10**9, "S": 10**9, "m": 10**6, "u": 1000, "n": 1}
_INT64_MAX: Final = (1 << 63) - 1
_UINT64_MAX: Final = (1 << 64) - 1
_TIMEOUT: Final = re.compile(rb"([+-]?[0-9]+)([HMSmun])")
_TIMEOUT_BYTES_MAX: Final = 64  # zeros in front are allowed, but Python reads no number of thousands of digits


def inline_metadata(headers: Headers) -> CallContext | None:
    """The metadata of a call that may start inline, which is a token at most; None if the fields say more."""
    if b"-bin" in b" ".join(headers):  # metadata that has to be checked
        return None
    try:
        has_deadline = checked_timeout(headers) is not None
    except ApiError:
        return None
    metadata = call_context(headers, ANYONE)
    return None if has_deadline or metadata.require_leader else metadata


def call_context(headers: Headers, anonymous: CallContext) -> CallContext:
    """The context of a call; `anonymous`, the connection's own, when the fields add nothing to it."""
    token = headers.get(b"grpc-metadata-token")
    if token is None:
        token = headers.get(b"authorization")
    if token is None:
        token = headers.get(b"grpc-metadata-authorization")
    require_leader = headers.get(b"grpc-metadata-hasleader") == b"true"
    if token is None and not require_leader:
        return anonymous
    return CallContext(
        token=None if token is None else token.decode("latin-1").strip(" \t").removeprefix("Bearer "),
        require_leader=require_leader,
        remote=anonymous.remote,
    )


def with_trace(context: CallContext, traceparent: bytes | None) -> CallContext:
    """Attach the value of the `traceparent` header, if the request has one."""
    return context if traceparent is None else context._replace(traceparent=traceparent.decode("latin-1"))


def checked_timeout(headers: Headers) -> float | None:
    """The time a call may take, in seconds. Raises ApiError for invalid fields, as the gateway does before the body."""
    timeout = _timeout_seconds(headers)
    if b"-bin" in b" ".join(headers):  # a cheap look: hardly anybody sends such a field
        _check_binaries(headers)
    return timeout


def _check_binaries(headers: Headers) -> None:
    """Metadata whose name ends in `-Bin` is base64, with padding or without."""
    for name, value in headers.items():
        if name.startswith(b"grpc-metadata-") and name.endswith(b"-bin"):
            try:
                go_base64.decode(value, padded=len(value) % 4 == 0)
            except go_base64.Base64Error as error:
                canonical = b"-".join(part.capitalize() for part in name.split(b"-")).decode()
                raise ApiError(Code.INVALID_ARGUMENT, f"invalid binary header {canonical}: {error}") from error


def _timeout_seconds(headers: Headers) -> float | None:
    """The `Grpc-Timeout` of a call (`5S`, `200m`, `1n`); zero is none."""
    field = headers.get(b"grpc-timeout")
    if not field:
        return None
    field = field.partition(b", ")[0]  # of several the first
    found = _TIMEOUT.fullmatch(field) if len(field) <= _TIMEOUT_BYTES_MAX else None
    if found is None or abs(amount := int(found[1])) > _INT64_MAX:
        raise ApiError(Code.INVALID_ARGUMENT, f"invalid grpc-timeout: {field.decode(errors='surrogateescape')}")
    nanoseconds = amount * _UNIT_NANOSECONDS[found[2].decode()] & _UINT64_MAX  # a Duration of Go, which may overflow
    return (nanoseconds if nanoseconds <= _INT64_MAX else nanoseconds - _UINT64_MAX - 1) * 1e-9 or None
