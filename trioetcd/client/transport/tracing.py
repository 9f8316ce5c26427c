"""OpenTelemetry spans for unary calls, and the `traceparent` header that links the server's spans to them.

This module never loads OpenTelemetry by itself: callers first check that the application has imported `API`. A span
describes the RPC and its outcome. It contains no key, value, user name or error message.
"""

# ruff: noqa: PLC0415 # see above

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from typing import Any, Final

import trio

from trioetcd import __version__
from trioetcd.api.errors import Code
from trioetcd.client.errors import EtcdError
from trioetcd.client.transport.endpoints import Endpoint
from trioetcd.client.transport.methods import Method
from trioetcd.util.caches import lru_cache_of_any

API: Final = "opentelemetry.trace"
TRACEPARENT: Final[ContextVar[bytes | None]] = ContextVar("trioetcd.client.traceparent", default=None)
"""The header for the requests of the current call: None outside a span, and empty if the span belongs to no trace."""
_UNANSWERED: Final = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELED)
"""After these, the client already prefers another endpoint, so a span names the one that the call tried first."""


def needs_span() -> bool:
    """Return True if the current call has no span yet, and the application records spans or passes a trace on."""
    if TRACEPARENT.get() is not None:
        return False
    trace, _ = _api()
    is_recording = not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider | trace.NoOpTracerProvider)
    return is_recording or bool(trace.get_current_span().get_span_context().is_valid)


@contextmanager
def span(method: Method, endpoint: Callable[[], Endpoint]) -> Iterator[None]:
    """Record one call, including its retries. `endpoint` returns the preferred endpoint.

    The attributes follow OpenTelemetry's semantic conventions for gRPC clients.
    """
    trace, _ = _api()
    name = method.grpc_path.removeprefix("/")
    attributes = {
        "rpc.system.name": "grpc",
        "rpc.method": name,
        "db.system.name": "etcd",
        "db.operation.name": name.partition("/")[2],
    }
    server, code = endpoint(), Code.OK
    started = _tracer(trace.get_tracer_provider()).start_span(name, kind=trace.SpanKind.CLIENT, attributes=attributes)
    ids = started.get_span_context()
    reset = TRACEPARENT.set(
        b"00-%032x-%016x-%02x" % (ids.trace_id, ids.span_id, ids.trace_flags) if ids.is_valid else b""
    )
    try:
        yield
    except BaseException as error:
        if isinstance(error, EtcdError):
            code = error.code
            started.set_attributes({"error.type": _name_of(code), "db.response.status_code": _name_of(code)})
        else:
            code = Code.CANCELED if isinstance(error, trio.Cancelled) else Code.UNKNOWN
            started.set_attribute("error.type", type(error).__name__)
        started.set_status(trace.Status(trace.StatusCode.ERROR))
        raise
    finally:
        TRACEPARENT.reset(reset)
        if code not in _UNANSWERED:
            server = endpoint()
        started.set_attributes({"rpc.response.status_code": _name_of(code), "server.address": server.host})
        if not server.is_path:
            started.set_attribute("server.port", server.port)
        started.end()


def _name_of(code: Code) -> str:
    return "CANCELLED" if code is Code.CANCELED else code.name  # gRPC's spelling, not Go's


def current_context() -> object:
    """Return the caller's trace context, if any, for `adopt` in the Trio thread."""
    return _api()[1].get_current() if API in sys.modules else None


def adopt(context: object) -> None:
    """Continue a caller's trace for the rest of the current task."""
    if context:
        _api()[1].attach(context)


@cache
def _api() -> tuple[Any, Any]:
    from opentelemetry import context, trace

    return trace, context


@lru_cache_of_any(1)
def _tracer(provider: Any) -> Any:
    return provider.get_tracer("trioetcd.client", __version__)
