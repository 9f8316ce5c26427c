"""Receives the request of methods that take a single message."""

from abc import abstractmethod
from typing import Final

from trioetcd.api.errors import ApiError, Code, ErrorKind
from trioetcd.frontend.grpc.framing import PREFIX_BYTES, MessageReader, Packed
from trioetcd.frontend.grpc.session import GrpcSession, Method
from trioetcd.frontend.grpc.status import internal
from trioetcd.net.http2 import Stream, StreamOwner
from trioetcd.net.http2.connection import STREAM_WINDOW
from trioetcd.node.calls import CallContext
from trioetcd.scheduling.fairness.flows import CALL_COST

_PARTIAL_BYTES_MAX: Final = 256 << 20
"""Limit on the incomplete requests of one connection: a full stream window each for about 1,000 concurrent requests."""


class MessageMethod(Method):
    """Passes the complete request message to `serve`, which for etcd's RPCs is `UnaryMethod.serve` in `unary.py`."""

    def __init__(self, message_bytes_max: int) -> None:
        self.message_bytes_max = message_bytes_max

    @abstractmethod
    def serve(self, session: GrpcSession, stream: Stream, context: CallContext, data: bytes) -> None:
        """Send a response, or set `stream.owner` to respond later."""

    def begin(self, session: GrpcSession, stream: Stream, context: CallContext) -> None:
        body = stream.body
        size = len(body) - PREFIX_BYTES
        if stream.ended and int.from_bytes(body[:PREFIX_BYTES]) == size <= self.message_bytes_max:  # not compressed
            self.serve(session, stream, context, body[PREFIX_BYTES:])
        else:
            stream.body = b""  # the reader has its own copy
            stream.owner = _PartialRequest(self, session, stream, context)
            stream.owner.data_received(body, ended=stream.ended)


class _PartialRequest(StreamOwner):
    """Buffers an incomplete request."""

    __slots__ = ("_context", "_held_bytes", "_messages", "_method", "_reader", "_session", "_stream")

    def __init__(self, method: MessageMethod, session: GrpcSession, stream: Stream, context: CallContext) -> None:
        self._method = method
        self._session = session
        self._stream = stream
        self._context = context
        self._reader = MessageReader(
            message_bytes_max=method.message_bytes_max, encoding=stream.head.first(b"grpc-encoding")
        )
        self._messages: list[Packed] = []
        self._held_bytes = 0

    def data_received(self, data: bytes, *, ended: bool) -> None:
        session, stream, reader = self._session, self._stream, self._reader
        try:
            self._messages += reader.feed(data)
            count = len(self._messages)
            if count > 1 or (count and reader.held_bytes) or (ended and not count):
                raise internal(f"a unary call requires exactly one request message, got {2 if count else 0}")
            self._hold(reader.held_bytes + sum(len(message.data) for message in self._messages))
            if session.uploads.held_bytes > _PARTIAL_BYTES_MAX:
                raise ApiError(Code.RESOURCE_EXHAUSTED, f"incomplete requests exceed {_PARTIAL_BYTES_MAX} bytes")
            if not ended and not session.uploads.fit_memory:
                raise ApiError.of(ErrorKind.REQUEST_TOO_MANY_REQUESTS)
            message = reader.unpack(self._messages[0]) if ended else None
        except ApiError as error:
            self.abandon()
            session.refuse(stream, error)
            return
        if message is None:
            session.uploads.request_more(stream, is_large=self._held_bytes >= STREAM_WINDOW // 2)
            return
        self.abandon()
        session.connection.take(stream)
        self._context.flow.charge(CALL_COST)  # its headers may have been charged many turns ago
        self._method.serve(session, stream, self._context, message)

    def abandon(self) -> None:
        """Release the buffered data and resume queued uploads."""
        self._stream.owner = None
        self._hold(0)
        self._session.uploads.remove(self._stream)

    def _hold(self, size: int) -> None:
        self._session.uploads.count(size - self._held_bytes)
        self._held_bytes = size
