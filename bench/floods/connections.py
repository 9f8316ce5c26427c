"""Connections that repeat one call in a closed loop, over gRPC or JSON, on non-blocking loopback sockets.

A real gRPC client spends more on a small call than the server does, so it cannot saturate a member on two cores. These
connections send bytes that were encoded once, and only delimit the responses.
"""

import select
import socket
import ssl
import struct
from base64 import b64encode
from collections import deque
from contextlib import suppress
from typing import Final, NamedTuple

import hpack

from bench.generator import ServerGone, response_end
from trioetcd.api import json_codec, proto_codec
from trioetcd.api.services import RPCS, Rpc

HOST: Final = "127.0.0.1"
_WOULD_BLOCK: Final = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)
_RECEIVE_BYTES: Final = 120 << 10  # below the size from which malloc maps memory

_DATA, _HEADERS, _RESET, _SETTINGS, _PING, _WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
_END_STREAM = _ACK = _HEADER_TABLE_SIZE = 1
_END_HEADERS = _INITIAL_WINDOW_SIZE = 4
_CANCEL: Final = (8).to_bytes(4)
_FRAME_HEAD: Final = struct.Struct(">IBI")  # length and type, flags, stream
_FRAME_BYTES: Final = 16 << 10
_WINDOW_BYTES: Final = 1 << 30


class Call(NamedTuple):
    """A request. A watch is complete, and is canceled, once it has delivered an event with `last_value`."""

    request: object
    last_value: bytes = b""

    @property
    def rpc(self) -> Rpc:
        return next(rpc for rpc in RPCS if rpc.request is type(self.request))


class Target(NamedTuple):
    """Where and as whom to connect. With `tls`, every call gets a new connection."""

    port: int
    source: str = HOST
    token: str = ""
    tls: ssl.SSLContext | None = None


class Poller:
    """Serves all connections of this process."""

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._connections: dict[int, Connection] = {}
        self._ready: deque[Connection] = deque()

    def add(self, sock: socket.socket, connection: Connection) -> None:
        self._connections[sock.fileno()] = connection
        self._epoll.register(sock, select.EPOLLIN | select.EPOLLOUT | select.EPOLLET)

    def remove(self, sock: socket.socket) -> None:
        del self._connections[sock.fileno()]
        self._epoll.unregister(sock)

    def serve(self, seconds_max: float, urgent: Connection | None = None) -> None:
        """Serve the connections that are ready. Return early if `urgent` completes, so that its timing is exact."""
        if not self._ready:
            self._ready += (self._connections[number] for number, _ in self._epoll.poll(seconds_max))
        while self._ready:
            self._ready.popleft().serve()
            if urgent is not None:
                urgent.serve()
                if not urgent.in_flight:
                    return

    def close(self) -> None:
        for connection in [*self._connections.values()]:
            connection.close()
        self._epoll.close()


class Connection:
    """Sends a call when asked to, and again after each response while `is_repeating`."""

    def __init__(self, poller: Poller, target: Target, call: Call) -> None:
        self._poller, self._target, self._call = poller, target, call
        self._socket: socket.socket | None = None
        self._input, self._output = bytearray(), bytearray()
        self._is_single_use = target.tls is not None
        self.is_repeating = False
        self.in_flight = self.succeeded = self.failed = 0

    def send(self, calls: int = 1) -> None:
        if self._socket is None:
            self._connect()
        self.in_flight += calls
        self._queue(calls)
        self._flush()

    def _connect(self) -> None:
        target, sock = self._target, socket.socket()
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if target.source != HOST:
            sock.bind((target.source, 0))
        sock.connect((HOST, target.port))
        sock.setblocking(False)
        self._socket = sock if target.tls is None else target.tls.wrap_socket(sock, do_handshake_on_connect=False)
        self._poller.add(self._socket, self)
        self._begin()

    def serve(self) -> None:
        """Read what has arrived, and replace the completed calls."""
        if self._socket is None:
            return
        self._flush()
        with suppress(*_WOULD_BLOCK):
            while data := self._socket.recv(_RECEIVE_BYTES):
                self._input += data
            raise ServerGone(f"the server closed a connection after {bytes(self._input[-300:])!r}")
        before = self.succeeded + self.failed
        self._parse()
        completed = self.succeeded + self.failed - before
        self.in_flight -= completed
        if self._is_single_use and completed:
            self.close()
        if completed and self.is_repeating:
            self.send(completed)
        self._flush()

    def _flush(self) -> None:
        with suppress(*_WOULD_BLOCK):
            while self._output:
                del self._output[: self._socket.send(self._output)]

    def close(self) -> None:
        if self._socket is not None:
            self._poller.remove(self._socket)
            self._socket.close()
            self._socket, self._input, self._output = None, bytearray(), bytearray()

    def _begin(self) -> None:
        """Reset the protocol's state for a new socket."""
        raise NotImplementedError

    def _queue(self, calls: int) -> None:
        raise NotImplementedError

    def _parse(self) -> None:
        """Consume the input, and count the completed calls."""
        raise NotImplementedError


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return _FRAME_HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


class GrpcConnection(Connection):
    """A call has failed if it ends without a message. A request must fit in the server's window for one stream."""

    def _begin(self) -> None:
        self._headers = self._later_headers = b""  # like Go's client, wait for the server's settings
        message = proto_codec.encode(self._call.request)
        self._body = b"\0" + len(message).to_bytes(4) + message
        self._tails: dict[int, bytes] = {}  # the latest bytes of each open stream
        self._next_stream, self._window, self._unsent, self._received = 1, 65_535, 0, 0
        self._output += b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
        self._output += _frame(_SETTINGS, 0, 0, struct.pack(">HI", _INITIAL_WINDOW_SIZE, _WINDOW_BYTES))
        self._output += _frame(_WINDOW_UPDATE, 0, 0, _WINDOW_BYTES.to_bytes(4))

    def _encode_headers(self, settings: dict[int, int]) -> None:
        scheme = "http" if self._target.tls is None else "https"
        fields = [(":method", "POST"), (":scheme", scheme), (":path", self._call.rpc.grpc_path), (":authority", HOST)]
        fields += [("content-type", "application/grpc"), ("te", "trailers")]
        fields += [("token", self._target.token)] if self._target.token else []
        encoder = hpack.Encoder()
        encoder.header_table_size = settings.get(_HEADER_TABLE_SIZE, encoder.header_table_size)
        self._headers, self._later_headers = encoder.encode(fields), encoder.encode(fields)

    def _queue(self, calls: int) -> None:
        body, last_flags = self._body, 0 if self._call.last_value else _END_STREAM
        self._unsent += calls
        while self._unsent and self._headers and self._window >= len(body):
            stream = self._next_stream
            self._output += _frame(_HEADERS, _END_HEADERS, stream, self._headers)
            for start in range(0, len(body), _FRAME_BYTES):
                end = start + _FRAME_BYTES
                self._output += _frame(_DATA, last_flags if end >= len(body) else 0, stream, body[start:end])
            self._tails[stream], self._headers = b"", self._later_headers
            self._next_stream += 2
            self._window -= len(body)
            self._unsent -= 1

    def _parse(self) -> None:
        data, end, tails = self._input, 0, self._tails
        while len(data) >= (start := end + _FRAME_HEAD.size):
            length_and_kind, flags, stream = _FRAME_HEAD.unpack_from(data, end)
            kind, length = length_and_kind & 0xFF, length_and_kind >> 8
            if len(data) < start + length:
                break
            end = start + length
            if kind == _DATA:
                self._received += length
                self._note_data(stream, data[max(start, end - 64) : end])
            elif not stream:
                self._control(kind, flags, bytes(data[start:end]))
            elif (kind == _RESET or (kind == _HEADERS and flags & _END_STREAM)) and stream in tails:
                if tails.pop(stream) and kind == _HEADERS and not self._call.last_value:
                    self.succeeded += 1
                else:
                    self.failed += 1
        del data[:end]
        if self._received >= _WINDOW_BYTES // 4:
            self._output += _frame(_WINDOW_UPDATE, 0, 0, self._received.to_bytes(4))
            self._received = 0
        self._queue(0)

    def _note_data(self, stream: int, tail: bytearray) -> None:
        if stream not in self._tails:  # canceled
            return
        self._tails[stream] = latest = self._tails[stream][-64:] + tail
        if self._call.last_value and latest.endswith(self._call.last_value):
            del self._tails[stream]
            self._output += _frame(_RESET, 0, stream, _CANCEL)
            self.succeeded += 1

    def _control(self, kind: int, flags: int, payload: bytes) -> None:
        if kind == _WINDOW_UPDATE:
            self._window += int.from_bytes(payload)
        elif kind in (_SETTINGS, _PING) and not flags & _ACK:
            self._output += _frame(kind, _ACK, 0, payload if kind == _PING else b"")
            if kind == _SETTINGS and not self._headers:
                self._encode_headers(dict(struct.iter_unpack(">HI", payload)))


class JsonConnection(Connection):
    """Pipelines its calls. Watches instead share one request, and the connection is closed when all are complete."""

    last_response = b""

    def _begin(self) -> None:
        self._body = json_codec.encode(self._call.request)
        self._is_single_use |= bool(self._call.last_value)
        self._last_values = 0

    def _queue(self, calls: int) -> None:
        requests, body = (1, self._body * calls) if self._call.last_value else (calls, self._body)
        token = f"Authorization: {self._target.token}\r\n" if self._target.token else ""
        head = f"POST {self._call.rpc.http_paths[0]} HTTP/1.1\r\nHost: {HOST}\r\n{token}Content-Length: {len(body)}"
        self._output += (f"{head}\r\n\r\n".encode() + body) * requests

    def _parse(self) -> None:
        if self._call.last_value:
            self._parse_events(b64encode(self._call.last_value))
            return
        while end := response_end(self._input):
            self.last_response = bytes(self._input[:end])
            del self._input[:end]
            if self.last_response.startswith(b"HTTP/1.1 200"):
                self.succeeded += 1
            else:
                self.failed += 1

    def _parse_events(self, last_value: bytes) -> None:
        self._last_values += self._input.count(last_value)
        if b'"error"' in self._input or b'"canceled"' in self._input:
            self.failed += self.in_flight
        elif self._last_values == self.in_flight:
            self.succeeded += self.in_flight
        del self._input[: 1 - len(last_value)]
