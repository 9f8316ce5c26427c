"""Call and message counters by RPC and status code. JSON gateway requests are counted as gRPC calls.

Each client version has its own counters, which front ends look up once and reuse. As in etcd, every label combination
is exposed from startup, which amounts to about 900 lines. Their prefixes are rendered in advance, because
prometheus_client would block the event loop for about 9 ms per scrape.
"""

from bisect import bisect_left
from collections.abc import Iterator
from functools import cache
from itertools import accumulate, chain
from typing import Any, Final, Protocol

from trioetcd.api.errors import Code
from trioetcd.api.services import RPCS, Rpc
from trioetcd.metrics.durations import Durations

CODE_NAMES: Final = {
    code: "OK" if code is Code.OK else "".join(part.capitalize() for part in code.name.split("_")) for code in Code
}

UNKNOWN_VERSION: Final = "unknown"
"""The label for clients that do not report a version."""
_VERSIONS_MAX: Final = 32
"""Limits label cardinality, because clients can report any version string."""

_STARTED: Final = "grpc_server_started_total"
_HANDLED: Final = "grpc_server_handled_total"
_MESSAGES_RECEIVED: Final = "grpc_server_msg_received_total"
_MESSAGES_SENT: Final = "grpc_server_msg_sent_total"
_REQUESTS: Final = "etcd_server_client_requests_total"
_RECEIVED_BYTES: Final = "etcd_network_client_grpc_received_bytes_total"
_SENT_BYTES: Final = "etcd_network_client_grpc_sent_bytes_total"
_STREAM_FAILURES: Final = "etcd_network_server_stream_failures_total"
_STREAM_APIS: Final = {"Watch": "watch", "LeaseKeepAlive": "lease-keepalive"}
_HELP: Final = {
    _STREAM_FAILURES: "Streams that ended because a request was invalid or a response could not be sent.",
    _REQUESTS: "The total number of client requests per client version.",
    _RECEIVED_BYTES: "The total number of message bytes received from gRPC and JSON clients.",
    _SENT_BYTES: "The total number of message bytes sent to gRPC and JSON clients.",
    _STARTED: "Total number of RPCs started on the server.",
    _HANDLED: "Total number of RPCs completed on the server, regardless of success or failure.",
    _MESSAGES_RECEIVED: "Total number of RPC messages received on the server.",
    _MESSAGES_SENT: "Total number of gRPC messages sent by the server.",
}


type CallStart = tuple[float, str]
"""The time at which a call started, and its user at that time."""


class CallMonitor(Protocol):
    """Observes individual calls for logging, auditing and tracing."""

    slow_seconds: float

    def start(self, context: Any) -> CallStart:
        """Capture the state that `ended` and `stream_ended` need, before the call can change it."""
        ...

    def observes(self, rpc: Rpc) -> bool:
        """Return whether every call to this RPC must be reported."""
        ...

    def ended(
        self, rpc: Rpc, message: Any, context: Any, *, started: CallStart, code: int, response: object = None
    ) -> None:
        """Report that a unary call has finished."""
        ...

    def stream_ended(self, rpc: Rpc, context: Any, *, started: CallStart, code: int) -> None:
        """Report that a stream has closed. A long duration is normal for streams."""
        ...

    def note_slow(self, rpc: Rpc, message: Any, context: Any, seconds: float) -> None:
        """Report that a call which is not observed took longer than `slow_seconds`."""
        ...


class RpcCalls:
    """Counters for one RPC and client version. Front ends cache the instance for each route."""

    __slots__ = (
        "durations",
        "handled_counts",
        "monitor",
        "received_bytes",
        "sent_bytes",
        "started_count",
        "stream_failures",
        "stream_messages_received",
        "stream_messages_sent",
    )

    def __init__(self, durations: Durations, monitor: CallMonitor | None) -> None:
        self.durations = durations
        self.stream_failures = {"receive": 0, "send": 0}
        self.monitor = monitor
        self.started_count = 0
        self.received_bytes = 0  # byte counts cover messages only, not errors
        self.sent_bytes = 0
        self.stream_messages_received = 0  # unary message counts are derived from call counts
        self.stream_messages_sent = 0
        self.handled_counts = [0] * len(Code)

    def started(self) -> None:
        """Count a new call or stream."""
        self.started_count += 1

    def handled(self, code: int) -> None:
        """Count a call or stream that finished with status `code`."""
        self.handled_counts[code] += 1


class RpcCounters:
    """Counters for all RPCs."""

    def __init__(self, durations: Durations | None = None) -> None:
        self._durations = durations or Durations()
        self._monitor: CallMonitor | None = None
        self._versions: dict[str, dict[str, RpcCalls]] = {}
        self._add_version(UNKNOWN_VERSION)

    def _add_version(self, version: str) -> dict[str, RpcCalls]:
        calls = self._versions[version] = {rpc.grpc_path: RpcCalls(self._durations, self._monitor) for rpc in RPCS}
        return calls

    def of(self, rpc: Rpc, version: str = UNKNOWN_VERSION) -> RpcCalls:
        """Return the counters for an RPC and client version."""
        calls = self._versions.get(version)
        if calls is None:
            has_capacity = len(self._versions) < _VERSIONS_MAX
            calls = self._add_version(version) if has_capacity else self._versions[UNKNOWN_VERSION]
        return calls[rpc.grpc_path]

    def watch(self, monitor: CallMonitor) -> None:
        """Attach a monitor to all RPCs. Call this before creating the front ends."""
        self._monitor = monitor
        for calls in self._every():
            calls.monitor = monitor

    @property
    def started_count(self) -> int:
        """The total number of calls started, including streams."""
        return sum(calls.started_count for calls in self._every())

    def _every(self) -> Iterator[RpcCalls]:
        return chain.from_iterable(calls.values() for calls in self._versions.values())

    def text(self) -> bytes:
        """Render all counters in the text format, in the order of `RPCS`."""
        return "".join(self._lines()).encode()

    def _lines(self) -> Iterator[str]:
        every = list(self._every())
        yield f"{_header(_RECEIVED_BYTES)}{_RECEIVED_BYTES} {sum(one.received_bytes for one in every)}\n"
        yield f"{_header(_SENT_BYTES)}{_SENT_BYTES} {sum(one.sent_bytes for one in every)}\n"
        yield _header(_REQUESTS)  # HTTP clients rarely report a version, so they count as unknown
        for version, calls in self._versions.items():
            for kind, paths in _PATHS.items():
                count = sum(calls[path].started_count for path in paths)
                if count or version == UNKNOWN_VERSION:
                    yield f'{_REQUESTS}{{client_api_version="{_escaped(version)}",type="{kind}"}} {count}\n'
        rows = [(rpc, labels, [calls[rpc.grpc_path] for calls in self._versions.values()]) for rpc, labels in _LABELS]
        yield _header(_STREAM_FAILURES)
        for rpc, _, calls_of in rows:
            for kind in ("receive", "send") if rpc.name in _STREAM_APIS else ():
                count = sum(one.stream_failures[kind] for one in calls_of)
                yield f'{_STREAM_FAILURES}{{API="{_STREAM_APIS[rpc.name]}",Type="{kind}"}} {count}\n'
        yield _header(_STARTED)
        for _, labels, calls_of in rows:
            yield f"{_STARTED}{{{labels}}} {sum(one.started_count for one in calls_of)}\n"
        yield _header(_HANDLED)
        for rpc, _, calls_of in rows:
            counts = map(sum, zip(*(one.handled_counts for one in calls_of), strict=True))
            for prefix, count in zip(_handled_prefixes(rpc), counts, strict=True):
                yield f"{prefix}{count}\n"
        yield _header(_MESSAGES_RECEIVED)
        for rpc, labels, calls_of in rows:
            count = sum(one.started_count if _is_unary(rpc) else one.stream_messages_received for one in calls_of)
            yield f"{_MESSAGES_RECEIVED}{{{labels}}} {count}\n"
        yield _header(_MESSAGES_SENT)
        for rpc, labels, calls_of in rows:
            count = sum(one.handled_counts[Code.OK] if _is_unary(rpc) else one.stream_messages_sent for one in calls_of)
            yield f"{_MESSAGES_SENT}{{{labels}}} {count}\n"


def _header(name: str) -> str:
    return f"# HELP {name} {_HELP[name]}\n# TYPE {name} counter\n"


def labels_of(rpc: Rpc) -> str:
    """Format an RPC's labels."""
    return f'grpc_method="{rpc.name}",grpc_service="{rpc.service}",grpc_type="{_kind(rpc)}"'


def _escaped(value: str) -> str:
    """Escape a label value for the text format."""
    return value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")


@cache
def _handled_prefixes(rpc: Rpc) -> list[str]:
    return [f'{_HANDLED}{{grpc_code="{name}",{labels_of(rpc)}}} ' for name in CODE_NAMES.values()]


def _kind(rpc: Rpc) -> str:
    kinds = {(False, False): "unary", (False, True): "server_stream", (True, False): "client_stream"}
    return kinds.get((rpc.client_streaming, rpc.server_streaming), "bidi_stream")


def _is_unary(rpc: Rpc) -> bool:
    return _kind(rpc) == "unary"


_LABELS: Final = [(rpc, labels_of(rpc)) for rpc in RPCS]
_PATHS: Final = {
    "stream": [rpc.grpc_path for rpc in RPCS if not _is_unary(rpc)],
    "unary": [rpc.grpc_path for rpc in RPCS if _is_unary(rpc)],
}


_HANDLING_NAME: Final = "grpc_server_handling_seconds"
_HANDLING_BOUNDS_SECONDS: Final = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
_HANDLING_HEADER: Final = (
    f"# HELP {_HANDLING_NAME} Histogram of response latency (seconds) of gRPC that had been application-level "
    f"handled by the server.\n# TYPE {_HANDLING_NAME} histogram\n"
)


class HandlingTimes:
    """A latency histogram for each RPC that was called (`--metrics=extensive`), with the default Prometheus buckets."""

    def __init__(self) -> None:
        self._times: dict[str, tuple[list[int], list[float]]] = {}

    def observe(self, rpc: Rpc, seconds: float) -> None:
        counts, total = self._times.setdefault(labels_of(rpc), ([0] * (len(_HANDLING_BOUNDS_SECONDS) + 1), [0.0]))
        counts[bisect_left(_HANDLING_BOUNDS_SECONDS, seconds)] += 1
        total[0] += seconds

    def text(self) -> bytes:
        """Render the histograms in the text format. The result is empty until a call is observed."""
        return "".join(self._lines()).encode()

    def _lines(self) -> Iterator[str]:
        if self._times:
            yield _HANDLING_HEADER
        bounds = [*(f"{bound:g}" for bound in _HANDLING_BOUNDS_SECONDS), "+Inf"]
        for labels, (counts, (total,)) in sorted(self._times.items()):
            for bound, count in zip(bounds, accumulate(counts), strict=True):
                yield f'{_HANDLING_NAME}_bucket{{{labels},le="{bound}"}} {count}\n'
            yield f"{_HANDLING_NAME}_sum{{{labels}}} {total}\n{_HANDLING_NAME}_count{{{labels}}} {sum(counts)}\n"
