"""OpenTelemetry spans for unary calls, and the `traceparent` header that links the server's spans to them.

This module never loads OpenTelemetry by itself: callers first check that the application has imported `API`. A span
describes the RPC and its outcome. It contains no key, value, user name or error message.
"""

# ruff: noqa: PLC0415 # see above

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache, lru_cache
from typing import Any, Final

from trioetcd import __version__
from trioetcd.client.errors import EtcdError
from trioetcd.client.transport.endpoints import Endpoint
from trioetcd.client.transport.methods import Method

API: Final = "opentelemetry.trace"
TRACEPARENT: Final[ContextVar[bytes | None]] = ContextVar("trioetcd.client.traceparent", default=None)
"""The header for the requests of the current call: None outside a span, and empty if the span belongs to no trace."""


def needs_span() -> bool:
    """Return True if the current call has no span yet, and the application records spans or passes a trace on."""
    if TRACEPARENT.get() is not None:
        return False
    trace, _ = _api()
    is_recording = not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider | trace.NoOpTracerProvider)
    return is_recording or bool(trace.get_current_span().get_span_context().is_valid)


@contextmanager
def span(method: Method, endpoint: Callable[[], Endpoint]) -> Iterator[None]:
    """Record one call, including its retries. `endpoint` returns the preferred endpoint, which served the call."""
    trace, _ = _api()
    name = method.grpc_path.removeprefix("/")
    service, _, rpc = name.partition("/")
    attributes = {"db.system.name": "etcd", "db.operation.name": rpc, "rpc.service": service, "rpc.method": rpc}
    started = _tracer(trace.get_tracer_provider()).start_span(name, kind=trace.SpanKind.CLIENT, attributes=attributes)
    ids = started.get_span_context()
    reset = TRACEPARENT.set(
        b"00-%032x-%016x-%02x" % (ids.trace_id, ids.span_id, ids.trace_flags) if ids.is_valid else b""
    )
    try:
        yield
        served_by = endpoint()
        started.set_attributes({"server.address": served_by.host, "server.port": served_by.port})
    except BaseException as error:
        started.set_attribute("error.type", type(error).__name__)
        if isinstance(error, EtcdError):
            started.set_attribute("db.response.status_code", error.code.name)
        started.set_status(trace.Status(trace.StatusCode.ERROR))
        raise
    finally:
        TRACEPARENT.reset(reset)
        started.end()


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


@lru_cache(maxsize=1)
def _tracer(provider: Any) -> Any:
    return provider.get_tracer("trioetcd.client", __version__)
