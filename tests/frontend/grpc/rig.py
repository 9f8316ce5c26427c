"""A gRPC test client built on `h2` that records every frame it receives."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from urllib.parse import unquote

import h2.config
import h2.connection
import h2.events
import trio

from trioetcd.api import proto_codec
from trioetcd.frontend import ClientListener, build_routes
from trioetcd.frontend.grpc import GrpcServer, Keepalive, build_methods
from trioetcd.log import null_logger
from trioetcd.testing.network import MemoryNetwork


@dataclass
class Answer:
    """Everything received for one call."""

    headers: dict[str, str] = field(default_factory=dict)
    trailers: dict[str, str] = field(default_factory=dict)
    data: bytes = b""
    has_ended: bool = False
    reset: int | None = None

    @property
    def status(self) -> tuple[int, str]:
        fields = self.trailers or self.headers
        return int(fields["grpc-status"]), unquote(fields.get("grpc-message", ""))

    def messages(self, cls: type) -> list[object]:
        """Decode the complete messages received so far."""
        found, data = [], self.data
        while len(data) >= 5 and len(data) >= 5 + int.from_bytes(data[1:5]):
            end = 5 + int.from_bytes(data[1:5])
            found.append(proto_codec.decode(cls, data[5:end]))
            data = data[end:]
        return found


def framed(message: object) -> bytes:
    data = message if isinstance(message, bytes) else proto_codec.encode(message)
    return b"\0" + len(data).to_bytes(4) + data


class GrpcClient:
    """One connection. `run` receives frames, and other tasks inspect or wait for the results."""

    def __init__(self, stream: trio.abc.Stream, *, takes_data: bool = True) -> None:
        self.stream = stream
        self.takes_data = takes_data
        self.h2 = h2.connection.H2Connection(h2.config.H2Configuration(client_side=True, header_encoding="utf-8"))
        self.h2.initiate_connection()
        self.answers: dict[int, Answer] = {}
        self.events: list[h2.events.Event] = []
        self.closed = False
        self.ended = trio.Event()
        self.goaways: list[tuple[int, int, bytes]] = []  # last stream, code, reason
        self._partial = b""
        self._sending = trio.Lock()
        self._changed = trio.Event()

    async def flush(self) -> None:
        async with self._sending:
            if data := self.h2.data_to_send():
                await self.stream.send_all(data)

    def _without_goaway(self, data: bytes) -> bytes:
        """Filter out GOAWAY frames, because `h2` treats the connection as closed even though calls continue."""
        self._partial += data
        kept = b""
        while len(self._partial) >= 9:
            end = 9 + int.from_bytes(self._partial[:3])
            if len(self._partial) < end:
                break
            frame, self._partial = self._partial[:end], self._partial[end:]
            if frame[3] == 7:
                self.goaways.append((int.from_bytes(frame[9:13]), int.from_bytes(frame[13:17]), frame[17:]))
            else:
                kept += frame
        return kept

    async def run(self) -> None:
        try:
            await self._receive()
        finally:
            self.closed = True
            with trio.CancelScope(shield=True):
                await self.stream.aclose()
        self.ended.set()
        self._tell()

    async def _receive(self) -> None:
        await self.flush()
        while True:
            try:
                data = await self.stream.receive_some(65_536)
            except trio.BrokenResourceError, trio.ClosedResourceError:
                data = b""
            if not data:
                break
            for event in self.h2.receive_data(self._without_goaway(bytes(data))):
                self._take(event)
            try:
                await self.flush()
            except trio.BrokenResourceError, trio.ClosedResourceError:
                break
            self._tell()

    def _tell(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    def _take(self, event: h2.events.Event) -> None:
        self.events.append(event)
        if isinstance(event, h2.events.ResponseReceived):
            self.answers[event.stream_id].headers.update(event.headers)
        elif isinstance(event, h2.events.TrailersReceived):
            self.answers[event.stream_id].trailers.update(event.headers)
        elif isinstance(event, h2.events.DataReceived):
            self.answers[event.stream_id].data += event.data
            if self.takes_data and event.flow_controlled_length:
                self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
        elif isinstance(event, h2.events.StreamEnded):
            self.answers[event.stream_id].has_ended = True
        elif isinstance(event, h2.events.StreamReset):
            self.answers[event.stream_id].reset = event.error_code

    async def until(self, condition: Callable[[], object]) -> None:
        """Wait until the received frames make `condition` true."""
        while not condition():
            assert not self.closed, "the connection closed before the expected HTTP/2 frames arrived"
            await self._changed.wait()

    async def start(self, path: str, *messages: object, end: bool = False, **metadata: str) -> int:
        """Start a call and return its stream ID."""
        stream_id = self.prepare(path, *messages, end=end, **metadata)
        await self.flush()
        return stream_id

    def prepare(self, path: str, *messages: object, end: bool = False, **metadata: str) -> int:
        """Like `start`, but send nothing until the next `flush`."""
        stream_id: int = self.h2.get_next_available_stream_id()
        self.answers[stream_id] = Answer()
        fields = {
            ":method": "POST",
            ":scheme": "http",
            ":path": path,
            ":authority": "test",
            "content-type": "application/grpc",
            "te": "trailers",
        }
        fields.update((name.replace("_", "-"), value) for name, value in metadata.items())
        self.h2.send_headers(stream_id, [(key, value) for key, value in fields.items() if value])
        body = b"".join(map(framed, messages))
        if body or end:
            self.h2.send_data(stream_id, body, end_stream=end)
        return stream_id

    async def send(self, stream_id: int, message: object, *, end: bool = False) -> None:
        self.h2.send_data(stream_id, framed(message), end_stream=end)
        await self.flush()

    def request(self, method: str, path: str, *, end: bool = True, **fields: str) -> int:
        """Start a plain HTTP request."""
        stream_id: int = self.h2.get_next_available_stream_id()
        self.answers[stream_id] = Answer()
        named = {":method": method, ":scheme": "http", ":path": path, ":authority": "test"}
        named.update((name.replace("_", "-"), value) for name, value in fields.items())
        self.h2.send_headers(stream_id, list(named.items()), end_stream=end)
        return stream_id

    async def exchange(self, method: str, path: str, body: bytes = b"", **fields: str) -> Answer:
        """Send a plain HTTP request and return the complete response."""
        stream_id = self.request(method, path, end=not body, **fields)
        answer = self.answers[stream_id]
        while body:
            await self.flush()
            await self.until(lambda: self.h2.local_flow_control_window(stream_id) > 0)
            size = min(len(body), self.h2.max_outbound_frame_size, self.h2.local_flow_control_window(stream_id))
            self.h2.send_data(stream_id, body[:size], end_stream=size == len(body))
            body = body[size:]
        await self.flush()
        await self.until(lambda: answer.has_ended or answer.reset is not None)
        return answer

    async def call(self, path: str, *messages: object, **metadata: str) -> Answer:
        """Make a unary call and wait for its result."""
        answer = self.answers[await self.start(path, *messages, end=True, **metadata)]
        await self.until(lambda: answer.has_ended or answer.reset is not None)
        return answer


class Server:
    """A gRPC listener, in memory or on loopback, with helpers for connecting to it."""

    def __init__(self, listener: ClientListener, dial: Callable[[], object], nursery: trio.Nursery) -> None:
        self.listener = listener
        self.dial = dial
        self.nursery = nursery

    async def client(self, **options: bool) -> GrpcClient:
        client = GrpcClient(await self.dial(), **options)  # type: ignore[misc] # an async function
        self.nursery.start_soon(client.run)
        return client


@asynccontextmanager
async def serving(
    member: object,
    *,
    tcp: bool = False,
    keepalive: Keepalive | None = None,
    streams_max: int = 2**31 - 1,
    max_request_bytes: int = 1_572_864,
    isolates_errors: bool = False,
) -> AsyncIterator[Server]:
    if tcp:
        [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
        port = listener.socket.getsockname()[1]

        async def dial() -> trio.abc.Stream:
            return await trio.open_tcp_stream("127.0.0.1", port)
    else:
        network = MemoryNetwork()
        listener = network.listen("server", "http://server:1")  # type: ignore[assignment] # both are listeners

        async def dial() -> trio.abc.Stream:
            return await network.dial("client", "http://server:1")

    methods = build_methods(member=member, max_request_bytes=max_request_bytes)  # type: ignore[arg-type] # a fake
    client_listener = ClientListener(
        listeners=[listener],
        routes=build_routes(member=member, max_request_bytes=max_request_bytes),  # type: ignore[arg-type] # a fake
        grpc=GrpcServer(methods=methods, keepalive=keepalive, streams_max=streams_max),
        log=null_logger(),
        isolates_errors=isolates_errors,
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(client_listener.run)
        yield Server(client_listener, dial, nursery)
        nursery.cancel_scope.cancel()
