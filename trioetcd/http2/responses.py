"""The sending half of a server's connection: responses, as far as the client's windows allow.

Theory of operation. What answers puts frames into the output, which `take_output` hands over. A response that fits the
windows is one piece of output. What does not fit waits in its stream until the client opens its windows; a sender of
much looks at `unsent_bytes`, and is told by `Drained` when it may go on.

PING is answered at the next call of `answer_pings`, or at once while data waits for a window, as clients size theirs by
the time that takes. Go's client sends a PING and a WINDOW_UPDATE a call, but none while it waits for an answer to one.
They cost both sides as much as the call itself: with answers at once, 100 Go clients make 6,300 puts a second where
they make 16,800 with answers four times a second. What tells of a PING for windows alone waits for two seconds.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from trioetcd.http2 import frames as f
from trioetcd.http2.blocks import ABSENT_TABLE, EMPTY_TABLE, FRESH_TABLE, NO_TABLE, NO_TRAILERS, TABLE_BYTES, Block
from trioetcd.http2.frames import ErrorCode
from trioetcd.http2.streams import Drained, Event, Stream

_RESETS_REMEMBERED_MAX: Final = 256
_PINGS_HELD_BYTES_MAX: Final = 17
"""Limit for unsent answers to PINGs: one. A client that sends another PING before it has that answer is misbehaving."""

_ANSWER_TO_GO: Final = f.PING_ACK_HEAD + bytes((2, 4, 16, 16, 9, 14, 7, 7))
"""The answer to the PING by which Go's client measures the way; those that ask whether we are there are others."""
_LOOKS_BEFORE_GO: Final = 7
"""Calls of `answer_pings` that leave it unanswered: each answer makes the client send the next, in a packet more."""

# What each response needs is at hand here.
_FRAME_BYTES_MAX: Final = f.FRAME_BYTES_MAX
_DATA_HEAD: Final = bytes((f.DATA, 0))


class Responses:
    """The streams of a connection, and what is sent on them."""

    def __init__(self) -> None:
        self.streams: Final[dict[int, Stream]] = {}
        self.unsent_bytes = 0  # of all streams, which wait for windows
        self.outgoing_bytes = 0  # of large answers, which `take_output` will hand over
        self.output: list[bytes | memoryview] = []  # which `take_output` will hand over
        self._sent_frames = 1  # of headers and data
        self._pings = b""  # answers to PINGs that are held back
        self._looks_at_pings = 0  # for which they were
        self._table = EMPTY_TABLE  # the client's, for blocks of responses
        self._client_table_bytes = TABLE_BYTES
        self._owes_table_size = True  # the next block begins with the size of its table, on which Netty insists
        self._reset_here: dict[int, None] = {}  # the client may not have known when it sent more
        self._window = f.WINDOW_DEFAULT
        self._stream_window = f.WINDOW_DEFAULT
        self._starved: dict[Stream, None] = {}  # streams that wait for the connection's window, in turn

    def take_output(self) -> bytes:
        """Take the bytes to be sent now."""
        output = self.output
        data = b"".join(output)
        output.clear()
        self.outgoing_bytes = 0
        return data

    def respond(self, stream: Stream, head: Block, data: bytes, trailers: Block) -> None:
        """Send a complete response."""
        if (
            stream.ended
            and not stream.is_closed
            and stream.credit >= 0
            and not stream.held  # else `end` credits the body's first frames, which came at once with its last
            and (response := self._encode_whole(stream.id.to_bytes(4), head, data, trailers)) is not None
        ):
            self.output.append(response)
            stream.is_closed = True
            del self.streams[stream.id]
            return
        self.start(stream, head)
        self.send(stream, data)
        self.end(stream, trailers)

    def _encode_whole(self, name: bytes, head: Block, data: bytes, trailers: Block) -> bytes | None:
        """A response in one piece, on the stream with that encoded number; None if it does not fit, or is new."""
        size = len(data)
        if size > self._window or size > self._stream_window or size > _FRAME_BYTES_MAX:
            return None
        short = self._table.short
        try:
            head, trailers = short[head], short[trailers]
        except KeyError:
            return None
        self._window -= size
        self._sent_frames += 1
        # Three frames, each of which has the stream behind its first five bytes, which of DATA are the size alone.
        return name.join((head.start, head.data + (size << 16).to_bytes(5), data + trailers.last_start, trailers.data))

    def start(self, stream: Stream, head: Block) -> None:
        """Begin a response that `send` and `end` go on with."""
        if not stream.is_closed:
            self._send_block(stream, head, flags=0)

    def send(self, stream: Stream, data: bytes) -> None:
        """Send data, as far as the windows allow, and the rest when they open."""
        if stream.is_closed or not data:
            return
        size = len(data)
        if (
            not stream.unsent
            and size <= _FRAME_BYTES_MAX
            and size <= self._window
            and size <= self._stream_window + stream.credit
        ):
            self.output += (size.to_bytes(3), _DATA_HEAD, stream.id.to_bytes(4), data)
            self._sent_frames += 1
            self._window -= size
            stream.credit -= size
            return
        if stream.unsent is None:
            stream.unsent = deque()
        stream.unsent.append(memoryview(data))
        stream.unsent_bytes += len(data)
        self.unsent_bytes += len(data)
        if len(stream.unsent) == 1:
            self._flush(stream)

    def end(self, stream: Stream, trailers: Block) -> None:
        """End a response, behind its data."""
        if stream.is_closed:
            return
        stream.trailers = trailers
        if not stream.unsent:
            self._close(stream)

    def refuse(self, stream: Stream, head: Block) -> None:
        """Answer with a head alone."""
        if not stream.is_closed:
            stream.trailers = head
            self._close(stream)

    def reset(self, stream: Stream, code: ErrorCode) -> None:
        """Reset a stream; its unsent data is dropped."""
        if not stream.is_closed:
            self._reset(stream.id, code)
            self._forget(stream)

    def ping(self, payload: bytes) -> None:
        """Ask whether the client is there: it is to answer with the same 8 bytes."""
        self.output.append(f.ping(payload))

    @property
    def has_pings(self) -> bool:
        """True if PINGs wait for their answer."""
        return bool(self._pings)

    def answer_pings(self) -> None:
        """Answer the PINGs that have come, if it is time; to be called a few times a second."""
        if self._pings == _ANSWER_TO_GO and self._looks_at_pings < _LOOKS_BEFORE_GO:
            self._looks_at_pings += 1
        else:
            self._answer_pings()

    def _answer_pings(self) -> None:
        if self._pings:
            self.output.append(self._pings)
            self._pings, self._looks_at_pings = b"", 0

    def drop(self) -> None:
        """The client is gone: free what it would have been sent, which garbage collection may leave for hours."""
        for stream in list(self.streams.values()):
            self._forget(stream)
        self.output.clear()
        self.outgoing_bytes = 0

    # -- for the receiving half

    def _hold_ping(self, payload: bytes) -> None:
        """Answer a PING when it is time."""
        self._pings += f.PING_ACK_HEAD + payload
        if self.unsent_bytes or len(self._pings) > _PINGS_HELD_BYTES_MAX:
            self._answer_pings()

    def _open_window(self, increment: int, events: list[Event]) -> None:
        """The client takes more on the connection. `events` tell of streams whose data has all left."""
        self._window += increment
        while self._starved and self._window > 0:
            waiting = next(iter(self._starved))
            del self._starved[waiting]
            self._flush(waiting, events)

    def _set_stream_window(self, size: int, events: list[Event]) -> None:
        """The client takes so much on each stream from its beginning."""
        grows = size > self._stream_window
        self._stream_window = size
        if grows and self.unsent_bytes:
            for stream in [stream for stream in self.streams.values() if stream.unsent]:
                self._flush(stream, events)

    def _set_table_size(self, size: int) -> None:
        """The client keeps a table of so many bytes for the fields of responses."""
        self._client_table_bytes = size
        self._table = EMPTY_TABLE if size >= TABLE_BYTES else ABSENT_TABLE
        self._owes_table_size = True

    def _reset(self, stream_id: int, code: ErrorCode) -> None:
        self.output.append(f.rst_stream(stream_id, code))
        if len(self._reset_here) >= _RESETS_REMEMBERED_MAX:
            del self._reset_here[next(iter(self._reset_here))]
        self._reset_here[stream_id] = None

    def _forget(self, stream: Stream) -> None:
        """Remove a stream, and release what it buffers."""
        stream.is_closed = True
        del self.streams[stream.id]
        if stream.unsent:
            self.unsent_bytes -= stream.unsent_bytes
            stream.unsent_bytes = 0
            stream.unsent = None
            self._starved.pop(stream, None)

    def _flush(self, stream: Stream, events: list[Event] | None = None) -> None:
        """Send what a stream has, as far as the windows allow."""
        unsent = stream.unsent
        name = stream.id.to_bytes(4)
        while unsent:
            piece = unsent[0]
            size = min(len(piece), f.FRAME_BYTES_MAX, self._window, self._stream_window + stream.credit)
            if size <= 0:
                self._answer_pings()
                if self._window <= 0:
                    self._starved[stream] = None
                return
            self.output += (size.to_bytes(3), _DATA_HEAD, name, piece[:size])
            self._sent_frames += 1
            self._window -= size
            stream.credit -= size
            stream.unsent_bytes -= size
            self.unsent_bytes -= size
            self.outgoing_bytes += size
            if size == len(piece):
                unsent.popleft()
            else:
                unsent[0] = piece[size:]
        if stream.trailers is not None:
            self._close(stream)
        elif events is not None:
            events.append(Drained(stream))

    # -- blocks

    def _close(self, stream: Stream) -> None:
        """Send the last block. A client that has not ended its request is told that nobody wants the rest."""
        assert stream.trailers is not None
        if stream.trailers is NO_TRAILERS:
            self.output.append(f.frame(f.DATA, f.END_STREAM, stream.id, b""))
        else:
            self._send_block(stream, stream.trailers, flags=f.END_STREAM)
        if not stream.ended:
            self._reset(stream.id, ErrorCode.NO_ERROR)
        self._forget(stream)

    def _send_block(self, stream: Stream, block: Block, *, flags: int) -> None:
        self._sent_frames += 1
        data = self._encoded(block)
        kind = f.HEADERS
        while len(data) > f.FRAME_BYTES_MAX:
            self.output.append(f.frame(kind, flags, stream.id, data[: f.FRAME_BYTES_MAX]))
            data, kind, flags = data[f.FRAME_BYTES_MAX :], f.CONTINUATION, 0
        self.output.append(f.frame(kind, flags | f.END_HEADERS, stream.id, data))

    def _encoded(self, block: Block) -> bytes:
        """The encoding of a block for this client, by its HPACK table."""
        short = self._table.short.get(block)
        if short is not None:
            return short.data
        has_table = self._client_table_bytes >= TABLE_BYTES
        data = block.data
        if block.indexing is not None:
            if has_table:
                data = block.indexing.data
            self._table = self._table.after(block)
        if self._owes_table_size:
            self._owes_table_size = False
            data = (FRESH_TABLE if has_table else NO_TABLE) + data
        return data
