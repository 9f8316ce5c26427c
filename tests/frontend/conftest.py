"""Fixtures that run a member's front end over in-memory streams."""

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager

import pytest
import trio
from trio.testing import lockstep_stream_pair, memory_stream_pair

from tests.frontend.fakes import FakeMember
from trioetcd.frontend import ClientListener, Routes, build_routes
from trioetcd.log import null_logger
from trioetcd.net.http11 import ClientConnection


class MemoryListener(trio.abc.Listener[trio.abc.Stream]):
    """Accepts the streams that `connect` creates."""

    def __init__(self) -> None:
        self._send, self._receive = trio.open_memory_channel[trio.abc.Stream](100)
        self.closed = False

    def connect(self, *, lockstep: bool = False) -> trio.abc.Stream:
        ours, theirs = lockstep_stream_pair() if lockstep else memory_stream_pair()
        self._send.send_nowait(theirs)
        return ours

    async def accept(self) -> trio.abc.Stream:
        return await self._receive.receive()

    async def aclose(self) -> None:
        self.closed = True
        await trio.lowlevel.checkpoint()


class Server:
    """A running listener, with helpers for connecting to it."""

    def __init__(self, listener: MemoryListener, client_listener: ClientListener, routes: Routes) -> None:
        self.listener = listener
        self.client_listener = client_listener
        self.routes = routes

    def stream(self) -> trio.abc.Stream:
        return self.listener.connect()

    def client(self) -> ClientConnection:
        return ClientConnection(self.stream(), host="test")

    async def exchange(self, data: bytes) -> bytes:
        """Send bytes, and return everything received until the server goes idle or closes the connection."""
        stream = self.stream()
        await stream.send_all(data)
        received = b""
        with trio.move_on_after(0.2):  # virtual time, which advances only when all tasks are blocked
            while more := await stream.receive_some():
                received += more
        return received


Serve = Callable[..., AbstractAsyncContextManager[Server]]


@pytest.fixture
def member() -> FakeMember:
    return FakeMember()


@pytest.fixture
def serve(member: FakeMember) -> Serve:
    @asynccontextmanager
    async def serve_member(more: object = None, **options: object) -> AsyncIterator[Server]:
        listener = MemoryListener()
        routes = build_routes(member=member, max_request_bytes=1_572_864, more=more)
        client_listener = ClientListener(
            listeners=[listener],
            routes=routes,
            log=null_logger(),
            **options,  # type: ignore[arg-type] # passed through by tests
        )
        async with trio.open_nursery() as nursery:
            await nursery.start(client_listener.run)
            yield Server(listener, client_listener, routes)
            nursery.cancel_scope.cancel()

    return serve_member
