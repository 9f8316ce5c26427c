"""An `h2` client wired directly to a server connection, and helpers for building raw frames."""

from collections.abc import Callable, Sequence

import h2.config
import h2.connection
import h2.events
from hpack import Encoder

from trioetcd.net.http2 import PREFACE, Block, Event, HeaderBlockCache, ServerConnection, Stream, encode_block
from trioetcd.net.http2 import frames as f

REQUEST = ((":method", "POST"), (":scheme", "http"), (":path", "/a.B/C"), (":authority", "x"), ("te", "trailers"))
HEAD = encode_block([(b"content-type", b"text/x")], status=200, repeated=True)
TRAILERS = encode_block([(b"state", b"0"), (b"reason", b"")], repeated=True)


class Clock:
    """A manually advanced clock."""

    def __init__(self) -> None:
        self.now = 100.0

    def __call__(self) -> float:
        return self.now


def make_server(**options: object) -> ServerConnection:
    options.setdefault("heads", HeaderBlockCache(varying=b"deadline"))
    options.setdefault("clock", Clock())
    return ServerConnection(**options)  # type: ignore[arg-type] # passed through by tests


class Pair:
    """A client and the connection under test. `serve` is called for each server event."""

    def __init__(self, serve: Callable[[ServerConnection, Event], None] | None = None, **options: object) -> None:
        self.server = make_server(**options)
        self.client = h2.connection.H2Connection(h2.config.H2Configuration(client_side=True, header_encoding="utf-8"))
        self.client.initiate_connection()
        self.serve = serve
        self.server_events: list[Event] = []
        self.client_events: list[h2.events.Event] = []

    def exchange(self, cut: Callable[[bytes], Sequence[bytes]] = lambda data: [data]) -> None:
        """Transfer bytes in both directions until neither side has output."""
        moved = True
        while moved:
            moved = False
            for piece in cut(self.client.data_to_send()):
                if not piece:
                    continue
                moved = True
                for event in self.server.receive(piece):
                    self.server_events.append(event)
                    if self.serve is not None:
                        self.serve(self.server, event)
            if out := self.server.take_output():
                moved = True
                self.client_events += self.client.receive_data(out)

    def request(self, body: bytes = b"", **fields: str) -> int:
        """Send a complete request."""
        stream_id: int = self.client.get_next_available_stream_id()
        self.client.send_headers(stream_id, [*REQUEST, *fields.items()], end_stream=not body)
        if body:
            self.client.send_data(stream_id, body, end_stream=True)
        return stream_id

    def answers(self) -> dict[int, bytes]:
        """Return the bodies of the complete responses, by stream ID."""
        bodies: dict[int, bytes] = {}
        for event in self.client_events:
            if isinstance(event, h2.events.DataReceived):
                bodies[event.stream_id] = bodies.get(event.stream_id, b"") + event.data
        ended = {event.stream_id for event in self.client_events if isinstance(event, h2.events.StreamEnded)}
        return {stream_id: bodies.get(stream_id, b"") for stream_id in ended}

    def events(self, kind: type) -> list[h2.events.Event]:
        return [event for event in self.client_events if type(event) is kind]


def echo(server: ServerConnection, event: Event) -> None:
    """Respond to each complete request with its own body."""
    if isinstance(event, Stream):
        assert event.ended
        server.respond(event, HEAD, event.body, TRAILERS)


def block(*fields: tuple[str, str], request: bool = True) -> bytes:
    """Encode a header block without using the dynamic table."""
    encoder = Encoder()
    encoder.header_table_size = 0
    encoded: bytes = encoder.encode([*(REQUEST if request else ()), *fields], huffman=False)
    return encoded.lstrip(b"\x20")


def opened(*frames: bytes, **options: object) -> tuple[ServerConnection, list[Event]]:
    """Create a connection that has received the preface, SETTINGS and `frames`. Its initial output is discarded."""
    server = make_server(**options)
    server.receive(PREFACE + f.settings({}))
    server.take_output()
    return server, server.receive(b"".join(frames))


def headers(stream_id: int, *, end: bool = True, data: bytes | None = None, flags: int = 0) -> bytes:
    """Encode a request's HEADERS frame."""
    return f.frame(f.HEADERS, f.END_HEADERS | end | flags, stream_id, b"\x20" + block() if data is None else data)


def split(out: bytes) -> list[tuple[int, int, int, bytes]]:
    """Split output into (type, flags, stream, payload) tuples."""
    frames, at = [], 0
    while at < len(out):
        size_and_kind, flags, stream_id = f.read_head(out, at)
        size, kind = size_and_kind >> 8, size_and_kind & 0xFF
        frames.append((kind, flags, stream_id, out[at + 9 : at + 9 + size]))
        at += 9 + size
    return frames


def goaway_code(server: ServerConnection) -> int | None:
    """Return the error code of the last GOAWAY in the output, or None."""
    codes = [int.from_bytes(payload[4:8]) for kind, _, _, payload in split(server.take_output()) if kind == f.GOAWAY]
    return codes[-1] if codes else None


__all__ = ["HEAD", "REQUEST", "TRAILERS", "Block", "Clock", "Pair", "block", "echo", "goaway_code", "headers", "opened"]
