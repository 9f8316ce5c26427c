"""Building blocks for conformance cases. A case is a list of steps, run on both servers in lockstep.

Keys and values are written as text and sent as base64. In a body, `$REV` expands to the last revision that the server
reported, with an optional offset (`$REV-2`). `$NAME` expands to a value saved by an earlier step.
"""

import base64
import json
import re
import time
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Protocol, runtime_checkable

from tests.conformance.grpc_wire import Channel, GrpcStream, NewerGrpcStream, Pending
from tests.conformance.normalise import (
    normalise_answer,
    normalise_body,
    normalise_headers,
    without_later_fields,
)
from tests.harness.servers import Server
from tests.harness.wire import (
    Answer,
    BodyStream,
    ChunkedStream,
    Connection,
    PeerClosedError,
    WebSocketStream,
    encode_request,
)

NO_BODY = object()
QUIET_SECONDS = 0.15
EVENT_SECONDS_MAX = 30.0
"""The timeout for an expected event, generous enough for a busy machine."""
NAMED = re.compile(rb"\$([A-Z]+)([+-][0-9]+)?")
"""Matches a reference to a saved value."""
GO_BUFFER_BYTES = 2048
Stream = BodyStream | WebSocketStream | GrpcStream
Transport = type[Stream]
"""With `GrpcStream`, unary calls are sent over gRPC too."""


def b64(text: str | bytes) -> str:
    return base64.b64encode(text.encode() if isinstance(text, str) else text).decode()


def as_bytes(value: Any) -> bytes:
    """Return bytes unchanged, and encode any other value as JSON."""
    return value if isinstance(value, bytes) else json.dumps(value, separators=(",", ":")).encode()


@dataclass(frozen=True)
class Call:
    """A unary request. `body` is None (empty), NO_BODY (absent), raw bytes, or a value to encode as JSON."""

    path: str
    body: Any = None
    method: str = "POST"
    headers: Mapping[str, str] = field(default_factory=dict)
    hide: tuple[str, ...] = ()
    unordered: tuple[str, ...] = ()
    save: Mapping[str, str] = field(default_factory=dict)
    times_out: bool = False
    """The call waits until its deadline. In etcd, the handler's own error (500) then races with the timeout (504)."""

    def run(self, session: Session) -> list[str]:
        if issubclass(session.transport, GrpcStream):
            return session.observe(session.start(self).read_answer(), self)
        body = None if self.body is NO_BODY else session.encode(self.body)
        with Connection(session.server.address) as connection:
            answer = connection.request(self.method, self.path, body, session.fill(self.headers))
        return session.observe(answer, self)


@dataclass(frozen=True)
class Raw:
    """Send raw bytes on a new connection and read `answers` responses. With `closes`, expect the server to close.

    Go and h11 explain a malformed request in different words, so only the status of such a rejection is compared.
    """

    data: bytes
    answers: int = 1
    closes: bool = False
    hide: tuple[str, ...] = ()
    unordered: tuple[str, ...] = ()
    save: Mapping[str, str] = field(default_factory=dict)

    def run(self, session: Session) -> list[str]:
        seen: list[str] = []
        with Connection(session.server.address) as connection:
            connection.send(self.data)
            for _ in range(self.answers):
                try:
                    answer = connection.read_answer()
                except PeerClosedError:
                    seen.append("connection closed without an answer")
                    break
                is_malformed = answer.status in (400, 501) and not answer.body.startswith(b"{")
                seen += [str(answer.status)] if is_malformed else session.observe(answer, self)
            if self.closes:
                seen.append(f"closed by the server: {connection.closed_by_peer()}")
        return seen


@dataclass(frozen=True)
class Open:
    """Open a named stream over the session's transport and send its initial messages."""

    messages: tuple[Any, ...] = ()
    path: str = "/v3/watch"
    headers: Mapping[str, str] = field(default_factory=dict)
    stream: str = "stream"

    def run(self, session: Session) -> list[str]:
        messages = [session.encode(message) for message in self.messages]
        if (older := session.streams.pop(self.stream, None)) is not None:
            older.close()
        session.streams[self.stream] = session.transport(
            session.server.address, self.path, messages, session.fill(self.headers)
        )
        return []


@dataclass(frozen=True)
class Send:
    """Send a message on an open stream."""

    message: Any
    stream: str = "stream"

    def run(self, session: Session) -> list[str]:
        session.streams[self.stream].send(session.encode(self.message))
        return []


@dataclass(frozen=True)
class Finish:
    """Close the request side of a stream."""

    stream: str = "stream"

    def run(self, session: Session) -> list[str]:
        session.streams[self.stream].finish()
        return []


@dataclass(frozen=True)
class Take:
    """Read `count` messages, one per chunk. Records "end" if the stream closed and "nothing" on a timeout."""

    count: int = 1
    stream: str = "stream"
    hide: tuple[str, ...] = ()
    seconds: float = EVENT_SECONDS_MAX

    def run(self, session: Session) -> list[str]:
        seen = []
        for _ in range(self.count):
            seen.append(session.take(self.stream, self.seconds, self.hide))
            if seen[-1] in {"end", "nothing", "closed"}:
                break
        if head := session.streams[self.stream].head:
            seen = [str(head[0]), *normalise_headers(head[1]), *seen]
        return seen


@dataclass(frozen=True)
class TakeFirst:
    """Read up to the first message that contains a string. The number of earlier messages depends on timing."""

    contains: str
    stream: str = "stream"

    def run(self, session: Session) -> list[str]:
        wanted = session.encode(self.contains.encode()).decode()
        while True:
            message = session.take(self.stream, EVENT_SECONDS_MAX, ())
            if wanted in message or message in {"end", "nothing", "closed"}:
                return [message]


@dataclass(frozen=True)
class Quiet:
    """Wait briefly to check that a stream delivers no unexpected message."""

    stream: str = "stream"
    seconds: float = QUIET_SECONDS

    def run(self, session: Session) -> list[str]:
        return [session.take(self.stream, self.seconds, ())]


@dataclass(frozen=True)
class Ask:
    """Send a named unary request without waiting for its response."""

    name: str
    call: Call

    def run(self, session: Session) -> list[str]:
        session.asked[self.name] = session.start(self.call)
        return []


@dataclass(frozen=True)
class Answered:
    """Read the response to an `Ask` step. Records "no answer in time" on a timeout."""

    name: str
    hide: tuple[str, ...] = ()
    seconds: float = EVENT_SECONDS_MAX
    unordered: tuple[str, ...] = ()
    save: Mapping[str, str] = field(default_factory=dict)

    def run(self, session: Session) -> list[str]:
        session.asked[self.name].set_deadline(self.seconds)
        return session.observe(session.asked[self.name].read_answer(), self)


@dataclass(frozen=True)
class HangUp:
    """Close the connection of an `Ask` step without waiting for the response."""

    name: str

    def run(self, session: Session) -> list[str]:
        session.asked.pop(self.name).close()
        return []


@dataclass(frozen=True)
class Until:
    """Repeat a call until the response contains a string, to wait for background work."""

    call: Call
    contains: str
    seconds: float = EVENT_SECONDS_MAX

    def run(self, session: Session) -> list[str]:
        give_up = time.monotonic() + self.seconds
        while not any(self.contains in line for line in self.call.run(session)):
            assert time.monotonic() < give_up, (
                f"{session.server.kind}: timed out waiting for the response to {self.call} to contain {self.contains}"
            )
            time.sleep(0.01)
        return []


@dataclass(frozen=True)
class NextSecond:
    """Wait for the next wall-clock second. A new member's ID is derived from its URLs and the time in seconds."""

    def run(self, _: Session) -> list[str]:
        time.sleep(1 - time.time() % 1)
        return []


@runtime_checkable
class Lasting(Protocol):
    """A step that waits only briefly, and so may miss late messages on a busy machine."""

    def later(self, session: Session, seen: list[str]) -> list[str]:
        """Return `seen` plus any messages that have arrived since."""


Step = Call | Raw | Open | Send | Finish | Take | TakeFirst | Quiet | Ask | Answered | HangUp | Until | NextSecond


@dataclass(frozen=True)
class Case:
    name: str
    steps: tuple[Step, ...]


class Session:
    """The values saved from one server's responses, and the streams open to that server."""

    def __init__(self, server: Server, *, transport: Transport = ChunkedStream) -> None:
        self.server = server
        self.transport = transport
        self.saved: dict[str, str] = {"REV": "1"}
        self.streams: dict[str, Stream] = {}
        self.asked: dict[str, Connection | Pending] = {}
        self._channel: Channel | None = None

    def encode(self, value: Any) -> bytes:
        """Encode a body or message, expanding `$NAME`."""
        if value is None:
            return b""
        return NAMED.sub(self._replace, as_bytes(value))

    def fill(self, headers: Mapping[str, str]) -> dict[str, str]:
        """Expand `$NAME` in header values, typically to a saved token."""
        return {name: NAMED.sub(self._replace, value.encode()).decode() for name, value in headers.items()}

    def _replace(self, match: re.Match[bytes]) -> bytes:
        saved = self.saved.get(match[1].decode())
        if saved is None:
            return match[0]
        return saved.encode() if match[2] is None else b"%d" % (int(saved) + int(match[2]))

    def start(self, call: Call) -> Connection | Pending:
        """Send a request without reading its response."""
        body, headers = self.encode(call.body), self.fill(call.headers)
        if issubclass(self.transport, GrpcStream):
            self._channel = self._channel or Channel(self.server.address)
            return self._channel.start(call.path, body, headers)
        connection = Connection(self.server.address)
        connection.send(encode_request(call.method, call.path, body, headers))
        return connection

    def observe(self, answer: Answer, step: Call | Raw | Answered) -> list[str]:
        """Save the values that later steps need, and return the response as comparable lines."""
        self.note(answer.body)
        for name, path in step.save.items():
            value: Any = json.loads(answer.body)
            for part in path.split("."):
                value = value[int(part)] if part.isdigit() else value.get(part, "")
            self.saved[name] = str(value)
        return normalise_answer(replace(answer, body=self._known(answer.body)), self.server, step.hide, step.unordered)

    def _known(self, body: bytes) -> bytes:
        """Remove the fields that the reference version lacks."""
        return body if self.transport is NewerGrpcStream else without_later_fields(body)

    def note(self, body: bytes) -> None:
        """Save the revision from a response header."""
        if match := re.search(rb'"member_id":"[0-9]+","revision":"([0-9]+)"', body):
            self.saved["REV"] = match[1].decode()

    def take(self, name: str, seconds: float, hide: tuple[str, ...]) -> str:
        """Return a stream's next message as comparable text. etcd may split it into two chunks (see `normalise`)."""
        chunks: list[bytes] = []
        try:
            while not chunks or not chunks[-1].endswith((b"\n", b"}")) or self._is_cut(chunks):
                chunks.append(self.streams[name].take(seconds))
                if not chunks[-1]:
                    break
        except TimeoutError:
            if not chunks:
                return "nothing"
        except PeerClosedError:
            return "end" if self.transport is WebSocketStream else "closed"
        self.note(chunks[0])
        return normalise_body(self._known(b"".join(chunks)), self.server, hide) if chunks[0] else "end"

    def _is_cut(self, chunks: list[bytes]) -> bool:
        """Return whether Go's write buffer split the line."""
        return self.server.kind == "etcd" and len(chunks[-1]) > GO_BUFFER_BYTES and not chunks[-1].endswith(b"\n")

    def close(self) -> None:
        for stream in (*self.streams.values(), *self.asked.values()):
            stream.close()
        self.streams.clear()
        self.asked.clear()
        if self._channel is not None:
            self._channel.close()


# ---- shorthand for the case tables


def case(name: str, *steps: Step) -> Case:
    return Case(name, steps)


def _keys(options: Mapping[str, Any]) -> dict[str, Any]:
    """Base64-encode the options that hold keys or values."""
    encoded = ("key", "range_end", "value")
    return {name: b64(value) if name in encoded else value for name, value in options.items()}


def put_body(key: str | bytes, value: str | bytes = "v", **options: Any) -> dict[str, Any]:
    return _keys({"key": key, "value": value, **options})


def range_body(key: str | bytes, range_end: str | bytes | None = None, **options: Any) -> dict[str, Any]:
    return _keys({"key": key, **({} if range_end is None else {"range_end": range_end}), **options})


def put(key: str | bytes, value: str | bytes = "v", **options: Any) -> Call:
    return Call("/v3/kv/put", put_body(key, value, **options))


def get(key: str | bytes, range_end: str | bytes | None = None, **options: Any) -> Call:
    return Call("/v3/kv/range", range_body(key, range_end, **options))


def delete(key: str | bytes, range_end: str | bytes | None = None, **options: Any) -> Call:
    return Call("/v3/kv/deleterange", range_body(key, range_end, **options))


def compact(revision: Any, **options: Any) -> Call:
    return Call("/v3/kv/compaction", {"revision": revision, **options})


def compare(target: str, result: str, key: str, range_end: str | None = None, **union: Any) -> dict[str, Any]:
    return {"target": target, "result": result, **range_body(key, range_end, **union)}


def op_put(key: str, value: str = "v", **options: Any) -> dict[str, Any]:
    return {"request_put": put_body(key, value, **options)}


def op_get(key: str, range_end: str | None = None, **options: Any) -> dict[str, Any]:
    return {"request_range": range_body(key, range_end, **options)}


def op_delete(key: str, range_end: str | None = None, **options: Any) -> dict[str, Any]:
    return {"request_delete_range": range_body(key, range_end, **options)}


def txn_body(
    compares: tuple[Any, ...] = (), success: tuple[Any, ...] = (), failure: tuple[Any, ...] = ()
) -> dict[str, Any]:
    return {"compare": list(compares), "success": list(success), "failure": list(failure)}


def txn(*compares: Any, success: tuple[Any, ...] = (), failure: tuple[Any, ...] = ()) -> Call:
    return Call("/v3/kv/txn", txn_body(compares, success, failure))


def watch(key: str | bytes = "", range_end: str | bytes | None = None, **options: Any) -> dict[str, Any]:
    """A WatchRequest that creates a watch."""
    return {"create_request": range_body(key, range_end, **options)}


def pipelined(*requests: tuple[str, str, bytes]) -> bytes:
    """Concatenate requests, each given as (method, path, body)."""
    return b"".join(encode_request(method, path, body) for method, path, body in requests)
