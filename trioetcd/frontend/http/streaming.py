"""Streaming RPCs as newline-delimited JSON, over HTTP/1.1 and WebSocket.

etcd's gateway (grpc-gateway 1.16) sends the status and headers with the first line. An error before that line sets the
HTTP status; a later error is sent as the last line. An invalid first request gets a unary error response, whereas an
invalid later request only terminates the request stream. A misleading field, which etcd ignores, is always reported.

Gateway clients renew a lease with a stream that contains a single request. That needs no extra task or channel, so it
runs like a unary call, usually inline, and only the response is formatted as a stream.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import lru_cache
from itertools import chain
from typing import Any, Protocol

from trioetcd.api.errors import ApiError, Code
from trioetcd.api.json_codec import (
    JsonError,
    MisleadingField,
    StreamDecoder,
    decode_single,
    encode,
    encode_stream_error,
    encode_stream_result,
    encode_unary_error,
)
from trioetcd.api.json_codec.scanner import LONG_BYTES
from trioetcd.api.services import Rpc
from trioetcd.frontend.errors import message_bytes_max
from trioetcd.frontend.http.line_gaps import GapBudget, LineGaps
from trioetcd.frontend.http.response_headers import GRPC_JSON, UNBUFFERED, Cors, Head
from trioetcd.frontend.http.unary import ErrorHeaders, HttpCall
from trioetcd.frontend.large_requests import decode_soon
from trioetcd.frontend.member import Services
from trioetcd.frontend.metadata import TRACEPARENT, call_context, checked_timeout, with_trace
from trioetcd.frontend.pump import StreamRpc
from trioetcd.frontend.stream_calls import has_one_response_per_request
from trioetcd.frontend.stream_encoding import KEPT_BURSTS, is_large, json_burst, json_line, json_parts
from trioetcd.frontend.unary_calls import UnaryCall, UnaryRpc
from trioetcd.metrics import RpcCalls
from trioetcd.net.http11 import BadBody, ClientGone, Headers, Request, ServerConnection
from trioetcd.net.sockets.pieces import Parts
from trioetcd.node.calls import CallContext
from trioetcd.node.methods import BurstMessage
from trioetcd.scheduling.fairness.flows import OWN, Client


class LineWire(Protocol):
    """A transport for JSON lines. Methods raise HttpError or BrokenResourceError after a disconnect."""

    async def read(self) -> bytes:
        """Return more request data, or empty bytes at EOF."""
        ...

    async def wait_disconnect(self) -> None:
        """Wait for the client to disconnect."""
        ...

    async def send_lines(self, *lines: bytes) -> None:
        """Send responses in one write, each as a single chunk or frame."""
        ...

    async def send_long_line(self, line: Parts) -> None:
        """Send one response without joining its parts. They lack the newline."""
        ...

    async def refuse(self, error: ApiError) -> None:
        """Fail the stream before its first response, because of an invalid request or an expired deadline."""
        ...

    async def fail(self, error: ApiError) -> None:
        """Close the stream with an error."""
        ...

    async def finish(self) -> None:
        """Close the stream successfully."""
        ...


class HttpLines:
    """A `LineWire` over a chunked HTTP response."""

    def __init__(self, connection: ServerConnection, request: Request, *, head: Head, errors: ErrorHeaders) -> None:
        self._connection = connection
        self._headers = request.headers
        self._head = head
        self._errors = errors
        self._started = False
        self.read = connection.read_chunk
        self.wait_disconnect = connection.wait_disconnect

    async def send_lines(self, *lines: bytes) -> None:
        if not self._started:
            await self._start(self._head)
        await self._connection.send_chunks(lines)

    async def send_long_line(self, line: Parts) -> None:
        if not self._started:
            await self._start(self._head)
        await self._connection.send_long_chunk(Parts(line.size + 1, chain(line.parts, (b"\n",))))

    async def refuse(self, error: ApiError) -> None:
        """Send the error in the unary format."""
        head = self._errors.of(error).prepared(self._headers)
        await self._connection.respond_prepared(head, encode_unary_error(error))

    async def fail(self, error: ApiError) -> None:
        """Send the error as the last line. It also sets the HTTP status if nothing has been sent yet."""
        if not self._started:
            await self._start(self._errors.of(error))
        await self._connection.send_chunk(encode_stream_error(error))
        await self._connection.end_stream()

    async def finish(self) -> None:
        """Send the last chunk."""
        if not self._started:
            await self._start(self._errors.ok)
        await self._connection.end_stream()

    async def _start(self, head: Head) -> None:
        self._started = True
        await self._connection.start_stream_prepared(head.prepared(self._headers))


class JsonWire:
    """A `Wire` that exchanges JSON messages over a `LineWire`."""

    def __init__(
        self,
        lines: LineWire,
        *,
        rpc: Rpc,
        calls: RpcCalls,
        value_bytes_max: int,
        encode_burst: Callable[[BurstMessage], Sequence[bytes]],
        gaps: LineGaps | None,
    ) -> None:
        self.client = OWN.client
        self._lines = lines
        self._rpc = rpc
        self._calls = calls
        self._encode_burst = encode_burst
        self._gaps = gaps
        self._decoder: StreamDecoder[Any] = StreamDecoder(rpc.request, value_size_max=value_bytes_max)
        self._requests: deque[Any] = deque()  # decoded but not yet consumed
        self._has_request = False  # at least one was decoded
        self._requests_ended = False
        self._is_sending = self._has_responded = False
        self.wait_disconnect = lines.wait_disconnect

    async def next_request(self) -> Any | None:
        """Return the next request. An invalid first request raises ApiError; a later one is treated as EOF."""
        while not self._requests and not self._requests_ended:
            try:
                await self._read()
            except MisleadingField:
                self._requests_ended = True  # reported below, like one that followed valid requests
            except JsonError as error:
                self._requests_ended = True
                if not self._has_request:
                    # grpc-gateway reports INVALID_ARGUMENT only for RPCs that take a single request.
                    code = Code.UNKNOWN if self._rpc.client_streaming else Code.INVALID_ARGUMENT
                    raise ApiError(code, str(error)) from error
        if not self._requests:
            if isinstance(self._decoder.error, MisleadingField):
                raise ApiError(Code.INVALID_ARGUMENT, str(self._decoder.error))
            return None
        self._calls.stream_messages_received += 1
        return self._requests.popleft()

    async def _read(self) -> None:
        try:
            data = await self._lines.read()
        except BadBody as error:
            raise JsonError(str(error)) from error
        self._calls.received_bytes += len(data)
        self.client.received_bytes += len(data)
        decoder = self._decoder
        requests = await decode_soon(decoder.feed_in_slices(data), self.client) if data else decoder.finish()
        if self._decoder.error is not None:  # invalid data followed these requests
            self._requests_ended = True
        if not data:
            self._requests_ended = True
            if not requests and not self._has_request and not self._rpc.client_streaming:
                requests = [self._rpc.request()]  # an empty body means an empty message
        self._has_request = self._has_request or bool(requests)
        self._requests += requests

    def send_nowait(self, _: object) -> bool:
        """Return False, because JSON responses are always sent by the writer task."""
        return False

    async def send(self, response: object) -> None:
        if is_large(response):  # it gets no gap, because a proxy splits it into several chunks anyway
            line = await json_parts(response)
            self._begin_send(1, line.size + 1)
            await self._lines.send_long_line(line)
            self._is_sending = False
        else:
            lines = self._encode_burst(response) if isinstance(response, BurstMessage) else (json_line(response),)
            await (self._write(lines) if self._gaps is None else self._gaps.send(lines, self._write))

    async def _write(self, lines: Sequence[bytes]) -> None:
        self._begin_send(len(lines), sum(map(len, lines)))
        await self._lines.send_lines(*lines)
        self._is_sending = False

    def _begin_send(self, messages: int, size_bytes: int) -> None:
        self._calls.sent_bytes += size_bytes
        self.client.sent_bytes += size_bytes
        self._calls.stream_messages_sent += messages
        self._is_sending = self._has_responded = True

    async def refuse(self, error: ApiError) -> None:
        self._check_complete()
        await (self._lines.fail if self._has_responded else self._lines.refuse)(error)

    async def fail(self, error: ApiError) -> None:
        self._check_complete()
        await self._lines.fail(error)

    async def finish(self) -> None:
        self._check_complete()
        await self._lines.finish()

    def _check_complete(self) -> None:
        if self._is_sending:
            raise ClientGone("the stream was interrupted mid-line and cannot be closed cleanly")


class StreamHandler:
    """The handler of one streaming RPC, over HTTP and over WebSocket."""

    is_stream = True

    def __init__(
        self,
        *,
        rpc: Rpc,
        services: Services,
        calls: RpcCalls,
        cors: Cors,
        errors: ErrorHeaders,
        max_request_bytes: int,
    ) -> None:
        self._rpc = rpc
        self._calls = calls
        self._stream_rpc = StreamRpc(rpc=rpc, services=services, calls=calls)
        self._unary_rpc = (
            UnaryRpc(rpc=rpc, services=services, calls=calls) if has_one_response_per_request(rpc) else None
        )
        self._head = Head(cors, 200, (*GRPC_JSON, *UNBUFFERED))
        self._encode_burst = lru_cache(KEPT_BURSTS)(json_burst)
        self._gap_budget = GapBudget() if rpc.name == "Watch" else None
        self._errors = errors
        self._value_bytes_max = 2 * message_bytes_max(max_request_bytes)

    async def handle(self, connection: ServerConnection, request: Request, anonymous: CallContext) -> None:
        """Serve the stream to completion. Raises ClientGone if the client disconnects."""
        context = with_trace(call_context(request.headers, anonymous), request.headers.get(TRACEPARENT))
        lines = HttpLines(connection, request, head=self._head, errors=self._errors)
        try:
            timeout = checked_timeout(request.headers)
        except ApiError as error:
            await lines.refuse(error)
            return
        if request.started_call is not None:
            await self._respond_once(request.started_call.resume(), connection, request, context)
        elif self._unary_rpc is not None and (message := await self._read_only(connection, request)) is not None:
            call = self._unary_rpc.call(message, context, size_bytes=len(request.body or b""))
            await self._respond_once(call, connection, request, context)
        elif not await self.serve(lines, context, timeout, self._gap_budget):
            raise ClientGone(f"the client of {self._rpc.name} closed the connection")

    @property
    def is_inline(self) -> bool:
        """True if the RPC can be served by `begin`."""
        return self._unary_rpc is not None and self._unary_rpc.steps is not None

    def begin(
        self, connection: ServerConnection, request: Request, body: bytes, context: CallContext
    ) -> UnaryCall | None:
        """Start a call inline. Return None if `handle` must be used instead."""
        assert self._unary_rpc is not None, "begin requires an inline handler"
        if not _may_be_single(request.headers, len(body)) or (message := self._decode_only(body)) is None:
            return None
        call = _SingleResponseCall(self._unary_rpc, message, context, self, connection, request.headers)
        call.start(len(body))
        return call

    async def _read_only(self, connection: ServerConnection, request: Request) -> object | None:
        """Return the stream's only request, however its bytes arrive. Otherwise leave the body to be read again."""
        if not _may_be_single(request.headers, request.body_bytes if request.body is None else len(request.body)):
            return None
        request.body = await connection.read_body(LONG_BYTES)
        return self._decode_only(request.body)

    def _decode_only(self, body: bytes) -> object | None:
        """Decode and count `body` if it is exactly one message, and return None otherwise."""
        message: object = decode_single(self._rpc.request, body)
        if message is not None:
            self._calls.received_bytes += len(body)
            self._calls.stream_messages_received += 1
        return message

    async def _respond_once(
        self, call: Awaitable[object], connection: ServerConnection, request: Request, context: CallContext
    ) -> None:
        try:
            response = await call
        except ApiError as error:
            head, line = self.encode_error(error)
        else:
            head, line = self.encode_response(response, context.flow.client)
        await connection.respond_as_stream(head.prepared(request.headers), line)

    def encode_response(self, response: object, client: Client) -> tuple[Head, bytes]:
        """Return the headers and body of a stream with a single response."""
        line = encode_stream_result(encode(response))
        self._calls.sent_bytes += len(line)
        client.sent_bytes += len(line)
        self._calls.stream_messages_sent += 1
        return self._head, line

    def encode_error(self, error: ApiError) -> tuple[Head, bytes]:
        """Return the headers and body of a stream that contains only an error."""
        return self._errors.of(error), encode_stream_error(error)

    async def serve(
        self, lines: LineWire, context: CallContext, timeout: float | None = None, gap_budget: GapBudget | None = None
    ) -> bool:
        """Run one call to completion. Return False if the client disconnected."""
        wire = JsonWire(
            lines,
            rpc=self._rpc,
            calls=self._calls,
            value_bytes_max=self._value_bytes_max,
            encode_burst=self._encode_burst,
            gaps=None if gap_budget is None else LineGaps(gap_budget),
        )
        return await self._stream_rpc.serve(wire, context, timeout)


def _may_be_single(headers: Headers, body_bytes: int | None) -> bool:
    """Return True for a short body of known length, unless the stream needs a timeout or a leader."""
    is_short = body_bytes is not None and body_bytes <= LONG_BYTES
    return is_short and b"grpc-timeout" not in headers and b"grpc-metadata-hasleader" not in headers


class _SingleResponseCall(HttpCall[StreamHandler]):
    """A call whose response is a single-line stream."""

    __slots__ = ()

    def respond(self, response: object) -> None:
        head, line = self._handler.encode_response(response, self.client)
        self._connection.respond_inline_as_stream(head.prepared(self._headers), line)

    def refuse(self, error: ApiError) -> None:
        head, line = self._handler.encode_error(error)
        self._connection.respond_inline_as_stream(head.prepared(self._headers), line)
