"""The sending half of a server connection."""

from collections.abc import Sequence
from itertools import chain

import trio

from trioetcd.net.http11.responses import LAST_CHUNK, DateField
from trioetcd.net.sockets import InlineStream
from trioetcd.net.sockets.pieces import Parts, Piece, in_pieces, send_pieces


class Outgoing:
    """Writes responses using as few system calls as possible."""

    def __init__(self, stream: trio.abc.Stream, *, date: DateField) -> None:
        self._stream = stream
        self._inline_stream = stream if isinstance(stream, InlineStream) else None
        self._date = date
        self._pending_head = b""  # headers to send with the first chunk
        self._chunked = True
        self.is_finishing = False  # the end of a response is waiting for the client to read

    def start_stream(self, head: bytes, fields: bytes, *, chunked: bool) -> None:
        """Start a streaming response. `fields` holds connection headers; all headers are sent with the first chunk."""
        self._chunked = chunked
        framing = b"Transfer-Encoding: chunked\r\n" if chunked else b""
        self._pending_head = b"%bDate: %b\r\n%b%b\r\n" % (head, self._date.value(), framing, fields)

    async def send_head(self) -> None:
        """Send the headers without waiting for the first chunk."""
        head, self._pending_head = self._pending_head, b""
        await self.send(head)

    async def send_chunks(self, chunks: Sequence[bytes]) -> None:
        head, self._pending_head = self._pending_head, b""
        if self._chunked:
            chunks = [b"%x\r\n%b\r\n" % (len(data), data) for data in chunks]
        await self.send(head + b"".join(chunks))

    async def send_long_chunk(self, chunk: Parts) -> None:
        head, self._pending_head = self._pending_head, b""
        start, end = (b"%x\r\n" % chunk.size, b"\r\n") if self._chunked else (b"", b"")
        await send_pieces(in_pieces(chain((head, start), chunk.parts, (end,))), self.send)

    async def end_stream(self) -> None:
        head, self._pending_head = self._pending_head, b""
        await self.send_last(head + LAST_CHUNK if self._chunked else head)

    async def send(self, data: Piece) -> None:
        """Send immediately, blocking only if the socket's buffer is full."""
        sent = 0 if self._inline_stream is None else self._inline_stream.send_nowait(data)
        if sent < len(data):
            await self._stream.send_all(memoryview(data)[sent:] if sent else data)

    async def send_last(self, data: bytes) -> None:
        """Send the last part of a response, which may be batched with other connections."""
        sent = 0 if self._inline_stream is None else self._inline_stream.send_soon(data)
        if sent < len(data):
            self.is_finishing = True
            await self._stream.send_all(memoryview(data)[sent:] if sent else data)
            self.is_finishing = False
