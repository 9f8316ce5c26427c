"""A test rig for inline requests: a server connection, its client, and control over each request's outcome."""

import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, suppress

import trio
from trio.testing import wait_all_tasks_blocked

from trioetcd.net.http11 import (
    BadRequest,
    DateField,
    HeaderCache,
    Limits,
    Reaper,
    Request,
    ServerConnection,
    prepare_head,
)
from trioetcd.net.sockets import EpollReader, LeanSocketStream

DATE = DateField(lambda: 784111777.0)
HEAD = prepare_head(200, [])


def post(body: bytes, *fields: bytes, version: bytes = b"1.1") -> bytes:
    lines = b"".join(field + b"\r\n" for field in fields)
    return b"POST /x HTTP/%b\r\nHost: a\r\n%bContent-Length: %d\r\n\r\n%b" % (version, lines, len(body), body)


def ok(body: bytes, extra: bytes = b"") -> bytes:
    date = b"Date: Sun, 06 Nov 1994 08:49:37 GMT\r\n"
    return b"HTTP/1.1 200 OK\r\n%b%bContent-Length: %d\r\n\r\n%b" % (extra, date, len(body), body)


class Call:
    """A request that was started inline. It counts how often it is abandoned."""

    def __init__(self, connection: ServerConnection, body: bytes) -> None:
        self.connection = connection
        self.body = body
        self.abandoned = 0

    def answer(self, body: bytes | None = None) -> None:
        """Respond with `body`, or echo the request body by default."""
        self.connection.respond_inline(HEAD, self.body if body is None else body)

    def give_back(self) -> None:
        """Hand the request back to the connection's task."""
        self.connection.return_inline(self)

    def abandon(self) -> None:
        self.abandoned += 1


class Rig:
    """A client and its server connection. A request's body determines whether it is started inline.

    The connection's task handles all other requests, and echoes the body with the prefix `long:`.
    """

    def __init__(self, reader: EpollReader, *, limits: Limits | None = None) -> None:
        ours, self.peer = socket.socketpair()
        ours.setblocking(False)
        self.peer.setblocking(False)
        self.reader = reader
        self.stream = LeanSocketStream(ours, reader=reader)
        self.connection = ServerConnection(self.stream, date=DATE, limits=limits, header_cache=HeaderCache())
        self.reaper = Reaper()
        self.calls: list[Call] = []
        self.inline_bodies: list[bytes] = []
        self.now_body: bytes | None = None  # the body of immediate responses
        self.handling = trio.Event()  # the connection's task waits for this before responding
        self.handling.set()
        self.scope = trio.CancelScope()
        self.served = trio.Event()  # set when there are no more requests
        self.ended = trio.Event()
        self.on_begin: Callable[[], object] = bool
        self.error: Exception | None = None

    def begin(self, _: Request, body: bytes) -> Call | None:
        if body.startswith(b"long"):
            return None
        if body.startswith(b"broken"):
            raise ValueError("a defect")
        call = Call(self.connection, body)
        self.inline_bodies.append(body)
        self.on_begin()
        if body.startswith(b"now"):
            call.answer(self.now_body)
        elif body.startswith(b"back"):
            call.give_back()
        else:
            self.calls.append(call)
        return call

    async def serve(self) -> None:
        try:
            with self.scope, self.reaper.guard(self.connection):
                while (request := await self.connection.next_request(self.begin)) is not None:
                    started = request.started_call
                    body = await self.connection.read_body(1 << 20) if started is None else started.body
                    await self.handling.wait()
                    await self.connection.respond_prepared(HEAD, b"long:" + body)
        except BadRequest as error:
            await self.connection.refuse(error)
        except (trio.BrokenResourceError, ValueError) as error:
            self.error = error
        finally:
            self.served.set()
            with trio.move_on_after(1, shield=True):
                await self.connection.aclose()
            self.ended.set()

    def send(self, data: bytes) -> None:
        self.peer.sendall(data)

    async def received(self) -> bytes:
        """Wait until all tasks are blocked, then return the bytes that the client received."""
        await wait_all_tasks_blocked()
        data = b""
        with suppress(BlockingIOError):
            while more := self.peer.recv(1 << 20):
                data += more
        return data

    async def exchange(self, data: bytes) -> bytes:
        self.send(data)
        return await self.received()

    async def begin_one(self, body: bytes = b"slow") -> Call:
        """Send a request that starts inline and stays pending."""
        self.send(post(body))
        await wait_all_tasks_blocked()
        return self.calls[-1]

    async def read_until(self, size: int) -> bytes:
        """Read `size` bytes as fast as they arrive."""
        data = b""
        while len(data) < size:
            with suppress(BlockingIOError):
                more = self.peer.recv(1 << 20)
                assert more, f"expected {size} bytes, got EOF after {len(data)}"
                data += more
            await trio.lowlevel.checkpoint()
        return data

    def fill(self) -> int:
        """Fill the socket's send buffer, bypassing the connection, and return the number of bytes sent."""
        filled = 0
        while sent := self.stream.send_nowait(b"f" * 4096):
            filled += sent
        return filled


async def start(reader: EpollReader, nursery: trio.Nursery, limits: Limits | None = None) -> Rig:
    """Start a connection, and prime its header cache."""
    rig = Rig(reader, limits=limits)
    await nursery.start(rig.reaper.run)
    nursery.start_soon(rig.serve)
    assert await rig.exchange(post(b"1st")) == ok(b"long:1st")
    return rig


async def ends(rig: Rig) -> bool:
    """Return whether the connection has closed with no request still counted as in flight."""
    await wait_all_tasks_blocked()
    if not rig.ended.is_set():
        return False
    assert rig.reader.calls.count == 0
    return True


@asynccontextmanager
async def serving() -> AsyncIterator[Rig]:
    """Run one connection and its supporting tasks."""
    reader = EpollReader.create()
    assert reader is not None
    with closing(reader):
        async with trio.open_nursery() as nursery:
            await nursery.start(reader.run)
            rig = await start(reader, nursery)
            try:
                yield rig
            finally:
                rig.peer.close()
                nursery.cancel_scope.cancel()
