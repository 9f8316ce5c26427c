"""The simulated operating system: sockets, epoll, network latency, CPU time and threads.

Client connections run through the production `LeanSocketStream` and `EpollReader`, so requests are served inline, as
they are on a real socket.
"""

import heapq
import math
import select
import socket
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager
from functools import cache
from itertools import count
from random import Random
from types import SimpleNamespace
from typing import Any, Self
from unittest.mock import patch

import bcrypt
import trio
from msgspec.structs import replace

from tests.simulation.member import ThreadedMember
from trioetcd.net.sockets import LeanSocketStream
from trioetcd.node.background.watches import WatchCatchUp
from trioetcd.node.consensus.in_flight import Batch
from trioetcd.node.consensus.proposals import Proposals
from trioetcd.nursery_server import _Tree
from trioetcd.peer.inbox import Inbox
from trioetcd.raft.types import Message
from trioetcd.scheduling.slicing import runner as scheduling
from trioetcd.storage.requests import encode_request, join_proposal
from trioetcd.testing.engines import StoredEngine
from trioetcd.testing.member import MemoryMember
from trioetcd.testing.network import MemoryStream

_EVENTS = SimpleNamespace(EPOLLIN=1, EPOLLPRI=2, EPOLLERR=8, EPOLLHUP=16, EPOLLRDHUP=1 << 13, EPOLLET=1 << 31)
SLOW_LINK_SECONDS = 0.3
"""The round trip is longer than the ReadIndex retry interval, but shorter than an election timeout."""
SLOW_SLICE_SECONDS = 0.03


class Socket:
    """A non-blocking socket over the pipes of a `MemoryStream`. It serves as its own file descriptor."""

    def __init__(self, stream: MemoryStream) -> None:
        self._stream = stream
        self.incoming, self._outgoing = stream._receives, stream._sends

    def fileno(self) -> Socket:
        return self

    def getblocking(self) -> bool:
        return False

    def getpeername(self) -> str:
        return "client"

    def events(self) -> int:
        pipe = self.incoming
        if pipe.broken or (pipe.has_eof and not pipe.is_held):
            return _EVENTS.EPOLLIN | _EVENTS.EPOLLRDHUP
        return _EVENTS.EPOLLIN if pipe.data and not pipe.is_held else 0

    def recv(self, size: int, flags: int = 0) -> bytes:
        if self.incoming.broken:
            raise ConnectionResetError
        if not self.events():
            raise BlockingIOError
        data = bytes(self.incoming.data[:size])
        if not flags & socket.MSG_PEEK:
            del self.incoming.data[:size]
            self.incoming.changed.unpark_all()
        return data

    def send(self, data: bytes) -> int:
        if self._is_unsendable():
            raise BrokenPipeError
        if not self._outgoing.room:
            raise BlockingIOError
        return self._stream.send_nowait(data)

    def _is_unsendable(self) -> bool:
        return self._outgoing.broken or self._outgoing.closed or self._outgoing.ended

    async def wait_writable(self) -> None:
        await trio.lowlevel.checkpoint()
        while not (self._outgoing.room or self._is_unsendable()):
            await self._outgoing.changed.park()

    def shutdown(self, _: int) -> None:
        self._outgoing.ended = True
        self._outgoing.wake()

    def close(self) -> None:
        self.shutdown(socket.SHUT_WR)
        self.incoming.closed = True
        self.incoming.wake()


class Epoll:
    """An edge-triggered epoll for `Socket`s."""

    def __init__(self) -> None:
        self._edges: dict[Socket, None] = {}
        self._waiter = trio.lowlevel.ParkingLot()

    def fileno(self) -> Epoll:
        return self

    def register(self, sock: Socket, _: int) -> None:
        def notify() -> None:
            if sock.events():
                self._edges[sock] = None
                self._waiter.unpark_all()

        sock.incoming.on_change = notify
        notify()

    def unregister(self, sock: Socket) -> None:
        sock.incoming.on_change = None
        self._edges.pop(sock, None)

    def poll(self, *_: int) -> list[tuple[Socket, int]]:
        edges, self._edges = self._edges, {}
        return [(sock, events) for sock in edges if (events := sock.events())]

    async def wait_readable(self) -> None:
        if self._edges:
            await trio.lowlevel.checkpoint()
        else:
            await self._waiter.park()

    def close(self) -> None:
        self._edges.clear()


class Latency:
    """A `MemoryNetwork.transit` that delays each send by up to twice `seconds`."""

    def __init__(self, seconds: float, random: Random) -> None:
        self._seconds = seconds
        self._random = random
        self._arrivals: list[tuple[float, int, Callable[[], None]]] = []
        self._order = count()
        self._sleep = trio.CancelScope()
        self.slow_links: Counter[frozenset[str]] = Counter()

    def __call__(self, source: str, target: str, arrive: Callable[[], None]) -> None:
        delay = self.delay()
        if self.slow_links and self.slow_links[frozenset((source, target))]:
            delay += SLOW_LINK_SECONDS
        if delay:
            self.call_later(delay, arrive)
        else:
            arrive()

    def delay(self) -> float:
        return self._seconds * self._random.randint(0, 2)

    def call_later(self, delay: float, arrive: Callable[[], None]) -> None:
        heapq.heappush(self._arrivals, (trio.current_time() + delay, next(self._order), arrive))
        self._sleep.deadline = self._arrivals[0][0]

    async def run(self) -> None:
        while True:
            with trio.move_on_at(self._arrivals[0][0] if self._arrivals else math.inf) as self._sleep:
                await trio.sleep_forever()
            while self._arrivals and self._arrivals[0][0] <= trio.current_time():
                heapq.heappop(self._arrivals)[2]()


class Garbler:
    """Drops, delays and duplicates the Raft messages that some members receive.

    A connection keeps its messages in order, but one that has been replaced can still deliver its backlog.
    """

    def __init__(self, random: Random, nursery: trio.Nursery) -> None:
        self._random = random
        self._nursery = nursery
        self.members: Counter[MemoryMember] = Counter()

    def attached(self) -> Any:
        deliver = Inbox.deliver

        async def deliver_late(member: MemoryMember, message: Message, sender: int) -> None:
            parts = member.parts
            await trio.sleep(self._random.choice([0.01, 0.2, 2]) * self._random.random())
            if member.is_running and member.parts is parts:
                member.late_messages += 1
                deliver(parts.driver._transport.inbox, [message], sender=sender)

        def garble(inbox: Inbox, messages: Sequence[Message], *, sender: int) -> None:
            for member in self.members:
                if member.is_running and member.parts.driver._transport.inbox is inbox:
                    for message in messages:
                        if self._random.random() < 0.25:
                            self._nursery.start_soon(deliver_late, member, replace(message), sender)
                    messages = [message for message in messages if self._random.random() < 0.8]
            deliver(inbox, messages, sender=sender)

        return patch.object(Inbox, "deliver", garble)


class Processor:
    """Makes sliced work take virtual time, so that disk and network events can happen between its slices."""

    def __init__(self, catch_up_seconds: float) -> None:
        self._catch_up_seconds = catch_up_seconds
        self.slow_slices = 0  # the number of active faults

    @contextmanager
    def attached(self) -> Iterator[None]:
        slice_lock, catch_up = scheduling._slice_lock, WatchCatchUp._catch_up

        @asynccontextmanager
        async def slow_lock(*lock: Any) -> AsyncIterator[None]:
            if self.slow_slices:
                await trio.sleep(SLOW_SLICE_SECONDS)
            async with slice_lock(*lock):
                yield

        async def slow_catch_up(task: WatchCatchUp, lane: range) -> bool:
            if self._catch_up_seconds:
                await trio.sleep(self._catch_up_seconds)
            return await catch_up(task, lane)

        with (
            patch.object(scheduling, "_slice_lock", slow_lock),
            patch.object(WatchCatchUp, "_catch_up", slow_catch_up),
        ):
            yield


class EngineView:
    """A view that fails once its engine is closed, as LevelDB's does."""

    def __init__(self, engine: StoredEngine) -> None:
        self._check_open = engine._live
        self._view = engine._live().view()
        self.close = self._view.close

    def get(self, key: bytes) -> bytes | None:
        self._check_open()
        return self._view.get(key)

    def range(self, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        for pair in self._view.range(start, end):
            self._check_open()
            yield pair

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _range_until_closed(engine: StoredEngine, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
    with EngineView(engine) as view:
        yield from view.range(start, end)


@contextmanager
def repeated_batch_ids() -> Iterator[None]:
    """Make every member number its batches from 1 after every start.

    A member recognizes its own entry by the ID and the requests together. It relies on unique IDs to tell identical
    batches apart, such as two empty probes, so a batch that repeats both gets a new ID.
    """
    initialize, take_batch = Proposals.__init__, Proposals.take_batch
    unique_ids, proposed = count(1 << 32), set()

    def take_distinct_batch(self: Proposals, term: int) -> Batch | None:
        batch = take_batch(self, term)
        if batch is None:
            return None
        if batch.data in proposed:
            self._in_flight.pop(batch.id)
            batch_id = next(unique_ids)
            batch = batch._replace(id=batch_id, data=join_proposal(batch_id, [*map(encode_request, batch.requests)]))
            self._in_flight.add(batch)
        proposed.add(batch.data)
        return batch

    with patch.multiple(
        Proposals,
        __init__=lambda self, **parts: initialize(self, **parts | {"next_id": count(1).__next__}),
        take_batch=take_distinct_batch,
    ):
        yield


class _OrderedSet(dict):
    """Replaces sets of connections, whose order would depend on memory addresses and so prevent exact replay."""

    add, remove = dict.setdefault, dict.pop

    def discard(self, item: object) -> None:
        self.pop(item, None)


async def _open_accepted(stream: MemoryStream, *, reader: Any, **_: object) -> LeanSocketStream:
    return LeanSocketStream(Socket(stream), reader=reader)


async def _wait_servable(tree: _Tree, stop: trio.Event, original: Any = _Tree._wait_servable) -> bool:
    is_servable = await original(tree, stop)
    ThreadedMember.listening.add(tree._member.clients.view)
    return is_servable


@contextmanager
def simulated_system() -> Iterator[None]:
    replacements = {
        "trioetcd.nursery_server._Tree._wait_servable": _wait_servable,
        "trioetcd.net.sockets.epoll_reader.select": SimpleNamespace(**vars(select) | vars(_EVENTS) | {"epoll": Epoll}),
        "trioetcd.net.sockets.epoll_reader.wait_readable": Epoll.wait_readable,
        "trio.lowlevel.wait_writable": Socket.wait_writable,
        "trio.lowlevel.notify_closing": lambda _: None,
        "trioetcd.frontend.listener.open_accepted": _open_accepted,
        "trioetcd.net.http11.client._has_input": lambda one: isinstance(one, MemoryStream) and Socket(one).events(),
        "bcrypt.checkpw": cache(bcrypt.checkpw),
        "trioetcd.frontend.listener.set": _OrderedSet,
        "trioetcd.frontend.grpc.session.set": _OrderedSet,
        "trioetcd.net.http11.reaper.set": _OrderedSet,
        "trioetcd.testing.cluster.MemoryMember": ThreadedMember,
        "trioetcd.testing.engines.StoredEngine.range": _range_until_closed,
        "trioetcd.testing.engines.StoredEngine.view": lambda engine: EngineView(engine),  # noqa: PLW0108 # must bind
    }
    with ExitStack() as stack:
        for name, replacement in replacements.items():
            stack.enter_context(patch(name, replacement))
        yield
