"""A relay between a client and real members, which disturbs one chosen request over gRPC or JSON.

    relay = Relay(nursery, etcd.client_options["open_stream"], cut_off=cutting_off(etcd))
    async with connect(etcd.endpoints, open_stream=relay.open_stream, transport="grpc") as client:
        relay.arm(DISTURBANCES["502 page"], 0)
        await client.get("key")
    await relay.settle()

To enumerate, raise the number until `relay.struck` stays None. The relay reads plaintext, and expects each gRPC request
in one frame.
"""

import re
from collections.abc import Callable
from contextlib import asynccontextmanager, suppress
from typing import NamedTuple
from urllib.parse import quote

import trio
from hpack import Decoder
from trio.testing import memory_stream_pair

from trioetcd.api import json_codec
from trioetcd.api.errors import HTTP_STATUS, ApiError, ErrorKind
from trioetcd.api.services import RPCS
from trioetcd.net.http2 import ErrorCode, encode_block
from trioetcd.net.http2 import frames as f

PAGE = b"<html><body><h1>The proxy has no upstream</h1></body></html>\r\n"
NAMES = {path.encode(): rpc.name for rpc in reversed(RPCS) for path in (rpc.grpc_path, *rpc.http_paths)}
CLOSED = (trio.BrokenResourceError, trio.ClosedResourceError)


class Disturbance(NamedTuple):
    act: Callable
    cause: str
    """A pattern that an error must match to name the cause."""
    is_ambiguous: bool = True
    """True if the client cannot know whether the request was applied."""


def refusal(kind):
    async def act(relay, request):
        await request.refuse(ApiError.of(kind))

    return Disturbance(act, kind.message, is_ambiguous=False)


def page(status):
    async def act(relay, request):
        await request.show_page(status)

    return Disturbance(act, f"HTTP {status}|interrupted")


async def reset_before(relay, request):
    request.wire.scope.cancel()


async def reset_after(relay, request):
    async def reset():
        request.wire.scope.cancel()
        await trio.lowlevel.checkpoint()

    await request.forward(before_response=reset)


async def answer_late(relay, request):
    await request.forward(before_response=relay.start(trio.sleep, relay.outage_seconds).wait)


async def deliver_late(relay, request):
    """A proxy gives up, but the request is still on its way."""

    async def deliver():
        await trio.sleep(relay.outage_seconds / 10)
        with suppress(OSError, *CLOSED):  # the member is gone
            async with await relay.dial(request.wire.endpoint) as stream:
                await stream.send_all(request.standalone)
                await trio.sleep(relay.outage_seconds / 10)

    relay.start(deliver)
    await request.show_page(504)


async def freeze(relay, request):
    relay.thawed[request.wire.endpoint.url] = relay.start(trio.sleep, relay.outage_seconds)
    await request.forward()


async def cut_off(relay, request):
    is_cut = trio.Event()

    async def isolate():
        async with relay.cut_off(request.wire.endpoint):
            is_cut.set()
            await trio.sleep(relay.outage_seconds)

    relay.start(isolate)
    await is_cut.wait()
    await request.forward()


_BROKE = "connection broke|interrupted"
DISTURBANCES = {
    "too many requests": refusal(ErrorKind.REQUEST_TOO_MANY_REQUESTS),
    "no leader": refusal(ErrorKind.NO_LEADER),
    "expired token": refusal(ErrorKind.INVALID_AUTH_TOKEN),
    "502 page": page(502),
    "503 page": page(503),
    "reset before": Disturbance(reset_before, _BROKE),
    "reset after": Disturbance(reset_after, _BROKE),
    "late answer": Disturbance(answer_late, "no response"),
    "late request": Disturbance(deliver_late, "HTTP 504|interrupted"),
    "frozen": Disturbance(freeze, "not respond|no response"),
    "cut off": Disturbance(cut_off, "timed out|no leader|leader changed|deadline exceeded|no response"),
}


def cutting_off(etcd):
    """Return the `cut_off` argument of `Relay` for a `VirtualEtcd` with three members."""

    @asynccontextmanager
    async def isolated(endpoint):
        await etcd.partition(etcd.endpoints.index(endpoint.url))
        yield
        await etcd.heal()
        await etcd.leader()

    return isolated


class Relay:
    """`dial` opens a connection to a member. `cut_off(endpoint)` isolates that member during an `async with` block.

    Attributes:
        requests: The names of the RPCs since `arm`.
        struck: The name of the RPC that was disturbed, or None.
    """

    def __init__(self, nursery, dial, *, cut_off=None, outage_seconds=30.0):
        self.dial, self.cut_off, self.outage_seconds = dial, cut_off, outage_seconds
        self.requests, self.struck = [], None
        self.thawed = {}
        self._nursery = nursery
        self._plan = None
        self._wires, self._effects = set(), []

    def arm(self, disturbance, number):
        """Disturb the request with this number, counted from 0. With None for both, only list the requests."""
        self._plan, self.requests, self.struck = (disturbance, number), [], None

    def disarm(self):
        self._plan = None

    async def settle(self):
        """Disarm, and wait until the disturbance is over."""
        self.disarm()
        while self._effects:
            await self._effects.pop().wait()

    def reset_connections(self):
        for wire in self._wires:
            wire.scope.cancel()

    async def open_stream(self, endpoint):
        ours, theirs = memory_stream_pair()
        self._nursery.start_soon(self.serve, ours, await self.dial(endpoint), endpoint)
        return theirs

    async def serve(self, client, member, endpoint):
        """Relay between two open streams, and close them."""
        wire = _Wire(self, client, member, endpoint)
        self._wires.add(wire)
        try:
            with wire.scope:
                await wire.run()
        finally:
            self._wires.remove(wire)
            await trio.aclose_forcefully(client)
            await trio.aclose_forcefully(member)

    def start(self, effect, *args):
        """Run an effect that `settle` waits for. Return an event that is set at its end."""

        async def run():
            await effect(*args)
            done.set()

        self._effects.append(done := trio.Event())
        self._nursery.start_soon(run)
        return done

    async def handle(self, request):
        disturbance, number = self._plan or (None, None)
        has_no_token = request.name == "Authenticate" and disturbance is DISTURBANCES["expired token"]
        if self._plan is not None and request.name is not None and not has_no_token:
            self.requests.append(request.name)
            if len(self.requests) - 1 == number:
                self.struck = request.name
                await disturbance.act(self, request)
                return
        await request.forward()


class Reader:
    def __init__(self, stream):
        self._stream, self._buffer = stream, b""

    async def fill(self):
        if not (data := await self._stream.receive_some()):
            raise trio.BrokenResourceError
        self._buffer += data

    async def peek(self, size):
        while len(self._buffer) < size:
            await self.fill()
        return self._buffer[:size]

    async def take(self, size):
        data, self._buffer = await self.peek(size), self._buffer[size:]
        return data

    async def take_frame(self):
        frame = await self.take(9 + int.from_bytes(await self.peek(3)))
        return frame[3], int.from_bytes(frame[5:9]), frame

    async def take_http(self):
        while (end := self._buffer.find(b"\r\n\r\n")) < 0:
            await self.fill()
        length = re.search(rb"(?i)content-length: (\d+)", self._buffer[:end])
        return await self.take(end + 4 + (int(length[1]) if length else 0))


class _Wire:
    """One relayed connection. HTTP/1.1 counts as stream 0."""

    def __init__(self, relay, client, member, endpoint):
        self.endpoint = endpoint
        self.scope = trio.CancelScope()
        self.before_response = {}  # by stream
        self.answered, self.withheld = set(), set()  # streams
        self._relay, self._client, self._member = relay, client, member
        self._sending = trio.StrictFIFOLock()
        self._delayed = {}

    async def run(self):
        reader = Reader(self._client)
        async with trio.open_nursery() as self._nursery:
            with suppress(*CLOSED):
                is_grpc = await reader.peek(3) == f.PREFACE[:3]
                self._nursery.start_soon(self._respond, is_grpc)
                await (self._read_grpc(reader) if is_grpc else self._read_json(reader))
            self.scope.cancel()

    async def to_member(self, data):
        await self._wait_thawed()
        await self._member.send_all(data)

    async def to_client(self, data):
        async with self._sending:
            await self._client.send_all(data)

    async def _wait_thawed(self):
        if (thawed := self._relay.thawed.get(self.endpoint.url)) is not None:
            await thawed.wait()

    async def _read_json(self, reader):
        while True:
            await self._relay.handle(_JsonRequest(self, await reader.take_http()))

    async def _read_grpc(self, reader):
        await self.to_member(await reader.take(len(f.PREFACE)))
        heads, names = {}, {}
        while True:
            kind, number, frame = await reader.take_frame()
            if number in self.withheld:
                continue
            if kind == f.HEADERS:
                heads[number] = frame
                names[number] = NAMES.get(dict(Decoder().decode(frame[9:], raw=True))[b":path"])
            elif kind == f.DATA:
                await self._relay.handle(_GrpcRequest(self, names[number], number, heads.pop(number, b""), frame))
            else:
                await self.to_member(frame)

    async def _respond(self, is_grpc):
        reader = Reader(self._member)
        with suppress(*CLOSED):
            while True:
                if is_grpc:
                    kind, number, data = await reader.take_frame()
                    number = number if kind in (f.HEADERS, f.DATA, f.RST_STREAM) else None
                elif not (data := await self._member.receive_some()):
                    break
                else:
                    number = 0
                await self._wait_thawed()
                if number in self._delayed:
                    self._delayed[number].append(data)
                elif number in self.before_response:
                    self._delayed[number] = [data]
                    self._nursery.start_soon(self._respond_later, number)
                else:
                    self.answered.add(number)
                    await self.to_client(data)
        self.scope.cancel()

    async def _respond_later(self, number):
        await self.before_response.pop(number)()
        self.answered.add(number)
        with suppress(*CLOSED):
            await self.to_client(b"".join(self._delayed.pop(number)))


class _JsonRequest:
    def __init__(self, wire, data):
        self.wire, self.standalone = wire, data
        self.name = NAMES.get(data.split(b" ", 2)[1])

    async def forward(self, before_response=None):
        if before_response is not None:
            self.wire.before_response[0] = before_response
        await self.wire.to_member(self.standalone)

    async def refuse(self, error):
        await self._respond(HTTP_STATUS[error.code], b"application/json", json_codec.encode_unary_error(error))

    async def show_page(self, status):
        await self._respond(status, b"text/html", PAGE)

    async def _respond(self, status, kind, body):
        head = b"HTTP/1.1 %d Error\r\nContent-Type: %s\r\nContent-Length: %d\r\n\r\n" % (status, kind, len(body))
        await self.wire.to_client(head + body)


class _GrpcRequest:
    """`head` is empty for a further request on an open stream."""

    def __init__(self, wire, name, number, head, frame):
        self.wire, self.name = wire, name
        self._number, self._head, self._frame = number, head, frame
        self.standalone = f.PREFACE + f.settings({}) + (head + frame if head else b"")

    async def forward(self, before_response=None):
        if before_response is not None:
            self.wire.before_response[self._number] = before_response
        await self.wire.to_member(self._head + self._frame)

    async def refuse(self, error):
        fields = [(b"grpc-status", b"%d" % error.code), (b"grpc-message", quote(error.message).encode())]
        if self._number in self.wire.answered:
            block = encode_block(fields)
        else:
            block = encode_block([(b"content-type", b"application/grpc"), *fields], status=200)
        await self._end(f.frame(f.HEADERS, f.END_HEADERS | f.END_STREAM, self._number, block.data))

    async def show_page(self, status):
        if self._number in self.wire.answered:  # too late for a page
            await self._end(f.rst_stream(self._number, ErrorCode.INTERNAL_ERROR))
            return
        block = encode_block([(b"content-type", b"text/html")], status=status)
        head = f.frame(f.HEADERS, f.END_HEADERS, self._number, block.data)
        await self._end(head + f.frame(f.DATA, f.END_STREAM, self._number, PAGE))

    async def _end(self, frames):
        self.wire.withheld.add(self._number)
        if not self._head:
            await self.wire.to_member(f.rst_stream(self._number, ErrorCode.CANCEL))
        await self.wire.to_client(frames)
