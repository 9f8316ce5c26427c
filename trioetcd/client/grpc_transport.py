"""Calls over gRPC: one HTTP/2 connection for any number of them at once.

Theory of operation. One task reads and one writes, in the nursery of the client. A call puts its request into the
connection's output and sleeps; the reader wakes it when its answer is whole. So what many callers ask in one turn of
the scheduler leaves in one piece, and a lone caller sends by itself. A stream that nobody reads is held back by its
window (`http2.client`), the others go on. A server that is silent while calls wait is asked for a sign of life.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final
from urllib.parse import unquote

import trio

from trioetcd.api import messages as m
from trioetcd.api import proto_codec
from trioetcd.api.errors import Code
from trioetcd.client.errors import ProtocolError, error_of
from trioetcd.client.grpc_watches import SharedWatches
from trioetcd.client.methods import Method
from trioetcd.client.transport import Messages, NoGrpc, Untouched
from trioetcd.http2 import Block, ClientConnection, ClientStream, encode_block
from trioetcd.sockets import InlineStream

_RECEIVE_BYTES: Final = 65_536
_PREFIX_BYTES: Final = 5
_SILENCE_SECONDS: Final = 5.0
"""The silence after which a server is pinged while calls wait, and the time that it has to answer. So it is pinged
every 10 seconds at most: etcd closes connections that ping more often than every 5."""
_READS_MAX: Final = 16
_WRITES_MAX: Final = 32
"""Calls that leave together; later ones are made while the server works on these.

Writes leave in larger groups, as each group costs a sync of the server's log. Two groups that take turns are faster
than one as long as a sync takes less time than both sides need for a group.
"""
_PING: Final = b"are you?"
_CONTENT_TYPE: Final = b"application/grpc"
_NOT_SERVED: Final = {b"404", b"405", b"415", b"501", b"505"}
"""HTTP statuses of a server that has not looked at the request."""
_CODE_OF_STATUS: Final = {
    b"400": Code.INTERNAL,
    b"401": Code.UNAUTHENTICATED,
    b"403": Code.PERMISSION_DENIED,
    b"429": Code.UNAVAILABLE,
    b"502": Code.UNAVAILABLE,
    b"503": Code.UNAVAILABLE,
    b"504": Code.UNAVAILABLE,
}
"""The gRPC status for the HTTP status of a proxy, by the rules of gRPC."""


class GrpcConnection:
    """One connection; `run` serves it."""

    def __init__(self, stream: trio.abc.Stream, *, scheme: str, authority: str) -> None:
        self._stream = stream
        self._inline = stream if isinstance(stream, InlineStream) else None  # can be sent to without a wait
        self._http = ClientConnection()
        self._fields = [
            (b":method", b"POST"),
            (b":scheme", scheme.encode()),
            (b":authority", authority.encode()),
            (b"te", b"trailers"),
            (b"content-type", _CONTENT_TYPE),
            (b"user-agent", b"trioetcd"),
        ]
        self._blocks: dict[tuple[str, str | None, bool], Block] = {}
        self._writer: trio.lowlevel.Task | None = None  # while it has nothing to send
        self._is_sending = False  # the writer waits for the socket
        self._unsent: bytes | memoryview = b""
        self._watches: dict[str | None, SharedWatches] = {}  # by their token
        self._room = trio.lowlevel.ParkingLot()  # callers that the server has no room for yet
        self._has_received = False
        self.is_silent = True
        """True if the server has not said anything yet."""
        self._failure = "this client was closed"  # unless something else ends the connection

    @property
    def usable(self) -> bool:
        """True if calls may be begun here."""
        return not self._http.is_going

    async def run(self, *, task_status: trio.TaskStatus[None]) -> None:
        """Serve until the connection ends, which raises nothing; `started` when the server has said that it is HTTP/2.

        Raises NoGrpc when it says something else. The stream is closed at the end.
        """
        try:
            async with trio.open_nursery() as nursery:
                self._tasks = nursery
                nursery.start_soon(self._send, nursery.cancel_scope)
                await self._receive(task_status)
                nursery.cancel_scope.cancel()
        finally:
            for stream in self._http.drop():
                self._wake(stream)
            self._room.unpark_all()
            with trio.CancelScope(shield=True) as scope:
                scope.cancel()
                await self._stream.aclose()
        if not self._http.is_open:
            raise NoGrpc(self._failure)

    # -- calls

    async def call(self, method: Method, request: object, token: str | None) -> Any:
        """One call. A cancellation gives it up; the others go on."""
        await trio.lowlevel.checkpoint_if_cancelled()
        if not self._http.can_open:
            await self._wait_room()
        stream = self._open(method, request, token, is_read_whole=True)

        def abort(_: object) -> trio.lowlevel.Abort:
            stream.owner = None
            self.give_up(stream)
            return trio.lowlevel.Abort.SUCCEEDED

        stream.owner = trio.lowlevel.current_task()
        await trio.lowlevel.wait_task_rescheduled(abort)
        trailers = stream.trailers
        if trailers is None or trailers.get(b"grpc-status") != b"0" or not stream.parts:
            raise self._error_of(stream)
        data = stream.parts[0] if len(stream.parts) == 1 else b"".join(stream.parts)
        end = _PREFIX_BYTES + int.from_bytes(data[:_PREFIX_BYTES])  # with the byte that says whether it is compressed
        if len(data) < end:
            raise ProtocolError(Code.INTERNAL, "the answer is compressed, or not whole")
        return _decoded(method.response, data[_PREFIX_BYTES:end])

    @asynccontextmanager
    async def stream(self, method: Method, request: object, token: str | None) -> AsyncIterator[Messages]:
        """A call whose answers stream; leaving the block gives it up. Watches share one stream."""
        if isinstance(request, m.WatchRequest) and method.shares_stream:
            async with self._watches_of(method, token).watch(request) as watch:
                yield watch
        else:
            async with self._own_stream(method, request, token) as messages:
                yield messages

    def _watches_of(self, method: Method, token: str | None) -> SharedWatches:
        watches = self._watches.get(token)
        if watches is None or watches.is_over:
            watches = SharedWatches(lambda first: self._own_stream(method, first, token))
            self._watches = {token: watches}  # those with an older token go on until they end
            self._tasks.start_soon(watches.run)
        return watches

    @asynccontextmanager
    async def _own_stream(self, method: Method, request: object, token: str | None) -> AsyncIterator[GrpcMessages]:
        await trio.lowlevel.checkpoint_if_cancelled()
        await self._wait_room()
        stream = self._open(method, request, token, is_read_whole=False)
        try:
            yield GrpcMessages(self, stream, method.response)
        finally:
            self.give_up(stream)

    def give_up(self, stream: ClientStream) -> None:
        """Nobody wants the answer any more."""
        if not stream.is_closed:
            self._http.cancel(stream)
            self.flush()
            self._admit()

    async def wait_news(self, stream: ClientStream) -> None:
        """Wait until more of a stream has come, or its end."""

        def abort(_: object) -> trio.lowlevel.Abort:
            stream.owner = None
            return trio.lowlevel.Abort.SUCCEEDED

        stream.owner = trio.lowlevel.current_task()
        await trio.lowlevel.wait_task_rescheduled(abort)

    def send(self, stream: ClientStream, request: object) -> None:
        """Send one more request of a stream."""
        self._http.send(stream, _framed(request))
        self.flush()

    def take(self, stream: ClientStream) -> list[bytes]:
        """The data that has come."""
        parts = self._http.take(stream)
        if self._http.has_output:
            self.flush()
        return parts

    def error_of(self, stream: ClientStream) -> Exception | None:
        """Return the error that ended a stream; None for a good end."""
        trailers = stream.trailers
        is_good = trailers is not None and trailers.get(b"grpc-status") == b"0"
        return None if is_good else self._error_of(stream)

    async def _wait_room(self) -> None:
        """Wait while the server takes no more calls at once. Raises Untouched when it never will here."""
        while not self._http.can_open:
            if self._http.is_going or not self._http.streams:  # or its limit is 0
                raise Untouched("the server takes no further calls on this connection")
            await self._room.park()

    def _admit(self) -> None:
        """Wake as many of those who wait for room as there is room for."""
        if self._room:
            self._room.unpark(count=len(self._room) if self._http.is_going else self._http.room)

    def _open(self, method: Method, request: object, token: str | None, *, is_read_whole: bool) -> ClientStream:
        http = self._http
        requires_leader = not is_read_whole if method.requires_leader is None else method.requires_leader
        block = self._blocks.get((method.grpc_path, token, requires_leader))
        if block is None:
            block = self._encode_block(method.grpc_path, token, requires_leader=requires_leader)
        ends = is_read_whole or method.has_one_request
        stream = http.open(block, _framed(request), ends=ends, is_read_whole=is_read_whole)
        if len(http.streams) == 1 or http.output_pieces >= (_READS_MAX if method.repeatable else _WRITES_MAX):
            self._send_now()
        elif self._writer is not None:
            self.flush()
        return stream

    def _encode_block(self, path: str, token: str | None, *, requires_leader: bool) -> Block:
        fields = [*self._fields, (b":path", path.encode())]
        fields.sort(key=lambda field: not field[0].startswith(b":"))  # those of HTTP/2 itself come first
        if token:
            fields.append((b"token", token.encode()))
        if requires_leader:
            fields.append((b"hasleader", b"true"))  # else a stream is silent while its member has no leader
        if len(self._blocks) > 256:
            self._blocks.clear()  # tokens change
        block = self._blocks[path, token, requires_leader] = encode_block(fields)
        return block

    @staticmethod
    def _wake(stream: ClientStream) -> None:
        task, stream.owner = stream.owner, None
        if task is not None:
            trio.lowlevel.reschedule(task)

    def _error_of(self, stream: ClientStream) -> Exception:
        if stream.reset_code is not None:
            if stream.is_untouched:
                return Untouched("the server refused to take the call")
            cause = self._http.goodbye or (self._failure if not self.usable else f"code {stream.reset_code}")
            return trio.BrokenResourceError(f"the call was cut short: {cause}")
        trailers = stream.trailers or {}
        head = stream.head or trailers
        status = trailers.get(b"grpc-status", b"")
        if status.isdigit():
            message = unquote(trailers.get(b"grpc-message", b"").decode("latin-1"))
            code = int(status[:3]) or Code.UNKNOWN  # 0 is the code of an answer, which is missing
            return error_of(code, message or "the server gave no answer, and no reason")
        http_status = head.get(b":status", b"")
        if http_status in _NOT_SERVED:
            return NoGrpc(f"HTTP {http_status.decode()} where gRPC was expected")
        code = _CODE_OF_STATUS.get(http_status, Code.UNKNOWN)
        return error_of(code, f"HTTP {http_status.decode('latin-1')} where gRPC was expected")

    # -- the connection

    def flush(self) -> None:
        """Send what there is, together with what others ask in this turn."""
        writer, self._writer = self._writer, None
        if writer is not None:
            trio.lowlevel.reschedule(writer)

    def _send_now(self) -> None:
        """Send at once, without a turn of the writer."""
        if self._is_sending or self._unsent or self._inline is None:
            self.flush()
            return
        data = self._http.take_output()
        try:
            sent = self._inline.send_nowait(data)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            return  # the reader finds out, and wakes who waits
        if sent < len(data):
            self._unsent = memoryview(data)[sent:]
            self.flush()

    async def _send(self, scope: trio.CancelScope) -> None:
        """Send until cancelled; what breaks the connection ends `scope`."""

        def abort(_: object) -> trio.lowlevel.Abort:
            self._writer = None
            return trio.lowlevel.Abort.SUCCEEDED

        try:
            while True:
                if self._unsent or self._http.has_output:
                    data, self._unsent = self._unsent or self._http.take_output(), b""
                    self._is_sending = True
                    await self._stream.send_all(data)
                    self._is_sending = False
                else:
                    self._writer = trio.lowlevel.current_task()
                    await trio.lowlevel.wait_task_rescheduled(abort)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            self._failure = str(error)
            scope.cancel()

    async def _receive(self, task_status: trio.TaskStatus[None]) -> None:
        http = self._http
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._watch_silence, nursery.cancel_scope)
                while http.fault is None and (http.streams or not http.is_going):
                    data = bytes(await self._stream.receive_some(_RECEIVE_BYTES))
                    if not data:
                        self._failure = "the server closed the connection"
                        http.is_going = True  # no write may start here while the tasks shut down
                        break
                    self._has_received = True
                    self.is_silent = False
                    was_open = http.is_open
                    for stream in http.receive(data):
                        self._wake(stream)
                    if http.is_open and not was_open:
                        task_status.started()
                    if http.has_output:
                        self.flush()
                    self._admit()
                if http.fault is not None:
                    self._failure = f"the server broke the protocol: {http.fault}"
                nursery.cancel_scope.cancel()
        except* trio.BrokenResourceError as group:
            self._failure = str(group.exceptions[0])

    async def _watch_silence(self, scope: trio.CancelScope) -> None:
        """End `scope` when the server gives no sign of life."""
        is_asked = False
        while True:
            self._has_received = False
            await trio.sleep(_SILENCE_SECONDS)
            if self._has_received or not self._http.streams:
                is_asked = False
            elif is_asked:
                self._failure = f"the server was silent for {2 * _SILENCE_SECONDS:.0f} s"
                scope.cancel()
            else:
                is_asked = True
                self._http.ping(_PING)
                self.flush()


class GrpcMessages:
    """The messages of a stream."""

    def __init__(self, connection: GrpcConnection, stream: ClientStream, response: type[Any]) -> None:
        self._connection = connection
        self._stream = stream
        self._response = response
        self._messages: deque[bytes] = deque()
        self._partial = bytearray()
        self.last_size = 0
        """The encoded size of the last message, in bytes."""

    def send(self, request: object) -> None:
        """Send another request."""
        self._connection.send(self._stream, request)

    async def receive(self) -> Any:
        """The next message; None at the end."""
        if self._messages:
            await trio.lowlevel.checkpoint()
        while not self._messages:
            if self._stream.parts:
                self._split(self._connection.take(self._stream))
            elif self._stream.is_closed:
                error = self._connection.error_of(self._stream)
                if error is not None:
                    raise error
                return None
            else:
                await self._connection.wait_news(self._stream)
        message = self._messages.popleft()
        self.last_size = len(message)
        return _decoded(self._response, message)

    def _split(self, parts: list[bytes]) -> None:
        partial = self._partial
        for part in parts:
            partial += part
        while len(partial) >= _PREFIX_BYTES:
            if partial[0]:
                raise ProtocolError(Code.INTERNAL, "the server compressed a message, which was not asked for")
            end = _PREFIX_BYTES + int.from_bytes(partial[1:_PREFIX_BYTES])
            if end > len(partial):
                break
            self._messages.append(bytes(partial[_PREFIX_BYTES:end]))
            del partial[:end]


def _framed(request: object) -> bytes:
    message = proto_codec.encode(request)
    return b"\0" + len(message).to_bytes(4) + message


def _decoded(cls: type[Any], data: bytes) -> Any:
    try:
        return proto_codec.decode(cls, data)
    except proto_codec.ProtoError as error:
        raise ProtocolError(Code.UNKNOWN, f"the answer is not a {cls.__name__}: {error}") from error
