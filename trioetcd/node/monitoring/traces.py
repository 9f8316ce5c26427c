"""OpenTelemetry spans for calls (`--enable-distributed-tracing`), encoded for OTLP.

A call with a `traceparent` header (W3C Trace Context) joins the client's trace if the client sampled it. Other calls
start a new trace at the configured sampling rate.
"""

import re
from collections import deque
from collections.abc import Callable, Iterable
from random import Random
from struct import Struct
from typing import Final, NamedTuple

import trio

from trioetcd import __version__
from trioetcd.api.errors import Code
from trioetcd.config.tracing import TracingConfig
from trioetcd.metrics import CODE_NAMES
from trioetcd.node.monitoring.calls import EndedCall
from trioetcd.util.varint import varint

SPANS_MAX: Final = 16_384
"""The queue limit, about 4 MB. Further spans are dropped and counted."""
BATCH_SPANS: Final = 512
"""The queue length that triggers an export."""

_MILLION: Final = 1_000_000
_TRACEPARENT: Final = re.compile("[0-9a-f]{2}-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(?:-.*)?")
_SERVER: Final = 2
_ERROR: Final = 2
_FIXED64: Final = Struct("<Q").pack
_FAULTS: Final = frozenset(
    {Code.UNKNOWN, Code.DEADLINE_EXCEEDED, Code.UNIMPLEMENTED, Code.INTERNAL, Code.UNAVAILABLE, Code.DATA_LOSS}
)
"""Status codes that OpenTelemetry's gRPC conventions classify as server errors."""


class _Parent(NamedTuple):
    trace_id: bytes
    span_id: bytes


class Tracer:
    """Creates a span for each sampled call and queues it for export."""

    def __init__(self, *, config: TracingConfig, random: Random, wall_seconds: Callable[[], float]) -> None:
        self._config = config
        self._random = random
        self._wall_seconds = wall_seconds
        self._spans: deque[bytes] = deque()
        self._has_batch = trio.Event()
        self.dropped = 0
        """The number of spans that did not fit in the queue."""

    def observe(self, call: EndedCall) -> None:
        """Record a span if the call is sampled."""
        parent = self._parent_of(call)
        if parent is None:
            return
        if len(self._spans) >= SPANS_MAX:
            self.dropped += 1
            return
        end = int(self._wall_seconds() * 1e9)
        span = [
            _bytes(1, parent.trace_id),
            _bytes(2, self._random.randbytes(8)),
            _bytes(4, parent.span_id) if parent.span_id else b"",
            _bytes(5, call.rpc.grpc_path[1:].encode()),
            _number(6, _SERVER),
            _fixed(7, end - int(call.seconds * 1e9)),
            _fixed(8, end),
            _attribute(9, "rpc.system", "grpc"),
            _attribute(9, "rpc.service", call.rpc.service),
            _attribute(9, "rpc.method", call.rpc.name),
            _attribute(9, "rpc.grpc.status_code", int(call.code)),
            _attribute(9, "client.address", call.context.remote),
        ]
        if call.code in _FAULTS:
            span.append(_bytes(15, _bytes(2, CODE_NAMES[call.code].encode()) + _number(3, _ERROR)))
        self._spans.append(b"".join(span))
        if len(self._spans) >= BATCH_SPANS:
            self._has_batch.set()

    def _parent_of(self, call: EndedCall) -> _Parent | None:
        """Return the parent span, with an empty span ID for a new trace, or None if the call is not sampled."""
        found = _TRACEPARENT.fullmatch(call.context.traceparent or "")
        if found is not None and int(found[1], 16) and int(found[2], 16):
            is_sampled = int(found[3], 16) & 1
            return _Parent(bytes.fromhex(found[1]), bytes.fromhex(found[2])) if is_sampled else None
        if self._random.randrange(_MILLION) < self._config.samples_per_million:
            return _Parent(self._random.randbytes(16), b"")
        return None

    async def wait_batch(self) -> None:
        """Wait until `BATCH_SPANS` spans are queued."""
        self._has_batch = trio.Event()
        if len(self._spans) >= BATCH_SPANS:
            self._has_batch.set()
        await self._has_batch.wait()

    @property
    def queued(self) -> int:
        return len(self._spans)

    def take(self, bytes_max: int) -> tuple[bytes, int]:
        """Remove the oldest spans from the queue. Return an export request for them, and their count."""
        taken: list[bytes] = []
        size = 0
        while self._spans and size < bytes_max:
            size += len(self._spans[0])
            taken.append(self._spans.popleft())
        return self._request(taken), len(taken)

    def _request(self, spans: Iterable[bytes]) -> bytes:
        """Encode an ExportTraceServiceRequest."""
        config = self._config
        resource = _attribute(1, "service.name", config.service_name)
        if config.instance_id:
            resource += _attribute(1, "service.instance.id", config.instance_id)
        scope = _bytes(1, b"trioetcd") + _bytes(2, __version__.encode())
        scope_spans = _bytes(1, scope) + b"".join(_bytes(2, span) for span in spans)
        return _bytes(1, _bytes(1, resource) + _bytes(2, scope_spans))


def _bytes(number: int, value: bytes) -> bytes:
    return varint(number << 3 | 2) + varint(len(value)) + value


def _number(number: int, value: int) -> bytes:
    return varint(number << 3) + varint(value)


def _fixed(number: int, value: int) -> bytes:
    return varint(number << 3 | 1) + _FIXED64(value)


def _attribute(number: int, key: str, value: str | int) -> bytes:
    text = _number(3, value) if isinstance(value, int) else _bytes(1, value.encode())
    return _bytes(number, _bytes(1, key.encode()) + _bytes(2, text))
