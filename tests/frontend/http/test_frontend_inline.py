"""Calls served inline, without a task, behave exactly like calls served by a task."""

import select
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import NamedTuple

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from tests.frontend.fakes import HEADER, FakeLease, FakeMember
from tests.frontend.stepped_kv import SteppedKv
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code, ErrorKind
from trioetcd.api.services import RPCS
from trioetcd.frontend import ClientListener, build_routes
from trioetcd.frontend.http.browsers import BrowserPolicy
from trioetcd.frontend.http.handlers import Handler, Table
from trioetcd.frontend.http.hosts import guard_hosts
from trioetcd.frontend.http.response_headers import Cors
from trioetcd.log import null_logger
from trioetcd.metrics import RpcCalls
from trioetcd.net.http11 import DateField, Request
from trioetcd.node.calls import CallContext, WouldBlock
from trioetcd.scheduling.waiters import Parked, Waiter

pytestmark = pytest.mark.skipif(not hasattr(select, "epoll"), reason="this system has no epoll")

PUT, RANGE, KEEP_ALIVE = (next(rpc for rpc in RPCS if rpc.name == name) for name in ("Put", "Range", "LeaseKeepAlive"))
KEY = b'{"key":"YQ=="}'
NO_KEY = b'{"lease":"1" }'
NOT_JSON = b'{"key":"YQ==",'
WAITS = 8


class SteppedLease(FakeLease):
    """Renews leases inline, except for one lease that takes the blocking path."""

    def __init__(self) -> None:
        super().__init__()
        self.begun = 0

    def begin_keep_alive(self, request: m.LeaseKeepAliveRequest, _: CallContext, waiter: Waiter) -> bool:
        if request.ID == WAITS:
            raise WouldBlock("as the test says")
        self.begun += not isinstance(waiter, Parked)
        if request.ID < 0:
            raise ApiError.of(ErrorKind.NO_LEADER)
        waiter.wake(5)
        return True

    def finish_keep_alive(self, request: m.LeaseKeepAliveRequest, _: CallContext, ttl: int) -> m.LeaseKeepAliveResponse:
        return m.LeaseKeepAliveResponse(header=HEADER, ID=request.ID, TTL=ttl)


class PairListener(trio.abc.Listener[trio.abc.Stream]):
    """Accepts socket pairs that share one epoll reader, as TCP connections do."""

    def __init__(self) -> None:
        self._send, self._receive = trio.open_memory_channel[socket.socket](100)

    def connect(self) -> socket.socket:
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        self._send.send_nowait(theirs)
        return ours

    async def accept(self) -> trio.abc.Stream:
        return trio.SocketStream(trio.socket.from_stdlib_socket(await self._receive.receive()))

    async def aclose(self) -> None:
        await trio.lowlevel.checkpoint()


class Counts(NamedTuple):
    """The metrics of an RPC."""

    started: int
    handled: dict[Code, int]
    received_bytes: int
    sent_bytes: int


def counts(calls: RpcCalls) -> Counts:
    handled = {Code(code): count for code, count in enumerate(calls.handled_counts) if count}
    return Counts(calls.started_count, handled, calls.received_bytes, calls.sent_bytes)


class Client:
    def __init__(self, sock: socket.socket) -> None:
        self.socket = sock

    async def received(self) -> bytes:
        """Wait until all tasks are blocked, then return the bytes received."""
        await wait_all_tasks_blocked()
        data = b""
        with suppress(BlockingIOError, ConnectionResetError):
            while more := self.socket.recv(1 << 20):
                data += more
        return data

    async def exchange(self, data: bytes) -> bytes:
        self.socket.sendall(data)
        return await self.received()

    def is_ended(self) -> bool:
        """Return whether the server has closed the connection and no data is left to read."""
        with suppress(BlockingIOError):
            return self.socket.recv(1) == b""
        return False


class Server:
    """A listener for a member whose Put and Range are two-step calls."""

    def __init__(self, table: Callable[[Table], Table] = lambda table: table, **options: object) -> None:
        self.kv = SteppedKv()
        self.member = FakeMember()
        self.member.services.kv = self.kv
        self.member.services.lease = SteppedLease()
        routes = build_routes(member=self.member, max_request_bytes=1_572_864, **options)  # type: ignore[arg-type] # a fake
        self._pairs = PairListener()
        self._clients: list[Client] = []
        self.listener = ClientListener(
            listeners=[self._pairs],
            routes=table(routes),
            browsers=BrowserPolicy(["http://b"]),
            log=null_logger(),
            date=DateField(lambda: 784111777.0),
        )

    async def client(self) -> Client:
        """Connect and complete one request, because the first request always goes through the parser."""
        client = Client(self._pairs.connect())
        self._clients.append(client)
        assert (await client.exchange(b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n")).startswith(b"HTTP/1.1 200 OK\r\n")
        return client

    def counts(self) -> dict[str, Counts]:
        return {rpc.name: counts(self.member.rpc_calls(rpc)) for rpc in (PUT, RANGE, KEEP_ALIVE)}

    @asynccontextmanager
    async def running(self) -> AsyncIterator[Server]:
        try:
            async with trio.open_nursery() as nursery:
                await nursery.start(self.listener.run)
                yield self
                nursery.cancel_scope.cancel()
        finally:
            for client in self._clients:
                client.socket.close()


@asynccontextmanager
async def running(table: Callable[[Table], Table] = lambda table: table, **options: object) -> AsyncIterator[Server]:
    async with Server(table, **options).running() as server:
        yield server


def post(path: bytes, body: bytes, *fields: bytes, method: bytes = b"POST") -> bytes:
    lines = b"".join(field + b"\r\n" for field in fields)
    return b"%b %b HTTP/1.1\r\nHost: a\r\n%bContent-Length: %d\r\n\r\n%b" % (method, path, lines, len(body), body)


def put(body: bytes = KEY, *fields: bytes) -> bytes:
    return post(b"/v3/kv/put", body, *fields)


def get(body: bytes = KEY, *fields: bytes) -> bytes:
    return post(b"/v3/kv/range", body, *fields)


def differences(before: dict[str, Counts], after: dict[str, Counts]) -> dict[str, Counts]:
    """Return the counters that changed."""
    found = {}
    for name, later in after.items():
        earlier = before[name]
        handled = {code: count - earlier.handled.get(code, 0) for code, count in later.handled.items()}
        found[name] = Counts(
            later.started - earlier.started,
            {code: count for code, count in handled.items() if count},
            later.received_bytes - earlier.received_bytes,
            later.sent_bytes - earlier.sent_bytes,
        )
    return found


async def answered(
    server: Server, client: Client, request: bytes, end: Callable[[], None] | None
) -> tuple[object, ...]:
    """Return the response, the changes in metrics, and the number of calls started inline."""
    before, begun = server.counts(), server.kv.begun
    answer = await client.exchange(request)
    if end is not None:
        assert answer == b""
        end()
        answer = await client.received()
    return answer, differences(before, server.counts()), server.kv.begun - begun


COMPACTED = ApiError.of(ErrorKind.COMPACTED)
NO_LEADER = ApiError.of(ErrorKind.NO_LEADER)


@pytest.mark.parametrize(
    ("request_bytes", "ending", "begun"),
    [
        (put(), "wake", True),
        (put(), "fail", True),
        (put(), "refused at the end", True),
        (get(), "", True),
        (get(), "refused at the end", True),
        (get(KEY, b"Origin: http://b"), "", True),
        (put(NO_KEY), "", False),
        (put(NOT_JSON), "", False),
        (put(KEY, b"Connection: close"), "wake", False),
    ],
)
async def test_the_inline_fast_path_and_the_task_path_produce_the_same_responses_and_metrics(
    request_bytes: bytes, ending: str, *, begun: bool
) -> None:
    async with running(cors=Cors(("http://b",))) as server:
        kv = server.kv
        if ending == "refused at the end":
            kv.outcome = COMPACTED
        waits = request_bytes.startswith(b"POST /v3/kv/put") and ending != ""
        end = (kv.wake if ending != "fail" else lambda: kv.fail(NO_LEADER)) if waits else None
        first = await answered(server, await server.client(), request_bytes, end)
        kept = await server.client()
        assert await answered(server, kept, request_bytes, end) == (first[0], first[1], int(begun))
        assert first[2] == 0
        assert first[0] != b""


async def test_a_put_that_completes_synchronously_on_the_fast_path_gets_the_normal_response() -> None:
    async with running() as server:
        first = await answered(server, await server.client(), put(), server.kv.wake)
        server.kv.answers_within = True
        assert await answered(server, await server.client(), put(), None) == (*first[:2], 1)


@pytest.mark.parametrize(
    ("body", "begun"), [(b'{"ID":"7"}', 1), (b'{"ID":"-1"}', 1), (b'{"ID":"8"}', 0), (b'{"ID":"7"}{"ID":"7"}', 0)]
)
async def test_a_lease_keep_alive_gets_the_same_response_on_the_fast_path_and_the_task_path(
    body: bytes, begun: int
) -> None:
    async with running() as server:
        lease = server.member.services.lease
        request = post(b"/v3/lease/keepalive", body)
        first = await answered(server, await server.client(), request, None)
        assert lease.begun == 0
        assert b"\r\nTransfer-Encoding: chunked\r\n" in first[0]
        assert await answered(server, await server.client(), request, None) == first
        assert lease.begun == begun


async def test_an_unexpected_exception_in_a_pending_fast_path_call_propagates_from_the_listener() -> None:
    async def serve() -> None:
        async with running() as server:
            client = await server.client()
            await answered(server, client, put(), server.kv.wake)
            await client.exchange(put())
            server.kv.fail(ValueError("a defect"))
            await trio.sleep_forever()

    with pytest.RaisesGroup(pytest.RaisesExc(ValueError, match="a defect"), flatten_subgroups=True):
        await serve()


async def test_an_unexpected_exception_while_starting_a_fast_path_call_stops_the_listener() -> None:
    async def meet_it() -> None:
        async with running() as server:
            client = await server.client()
            await client.exchange(get())
            server.kv.defect = ValueError("a defect")
            await client.exchange(get())
            await trio.sleep_forever()

    with pytest.raises(ExceptionGroup) as caught:
        await meet_it()
    assert caught.group_contains(ValueError, match="a defect")


@pytest.mark.parametrize(
    "field",
    [
        b"Grpc-Timeout: 5S",
        b"Grpc-Metadata-X-Bin: YQ==",
    ],
)
async def test_requests_with_a_timeout_or_binary_metadata_bypass_the_inline_fast_path(field: bytes) -> None:
    async with running() as server:
        client = await server.client()
        for _ in range(3):
            assert (await client.exchange(get(KEY, field))).startswith(b"HTTP/1.1 200 OK\r\n")
        assert server.kv.begun == 0
        for _ in range(3):
            await client.exchange(get(KEY, b"X-Other: abc"))
        assert server.kv.begun == 2


@pytest.mark.parametrize("name", [b"Authorization", b"Grpc-Metadata-Token", b"Grpc-Metadata-Authorization"])
async def test_fast_path_calls_on_one_connection_each_use_their_own_auth_token(name: bytes) -> None:
    async with running() as server:
        client = await server.client()
        for fields in 3 * [[name + b": abc"], [], [name + b": xyz"]]:
            await client.exchange(get(KEY, *fields))
        assert server.kv.tokens == 3 * ["abc", None, "xyz"]
        assert server.kv.begun == 6


async def test_a_call_that_would_block_falls_back_from_the_inline_fast_path_to_a_task() -> None:
    async with running() as server:
        client = await server.client()
        await client.exchange(get())
        server.kv.would_block = True
        before = server.counts()
        assert (await client.exchange(get())).startswith(b"HTTP/1.1 200 OK\r\n")
        assert server.kv.begun == 0
        counted = differences(before, server.counts())["Range"]
        assert (counted.started, counted.handled, counted.received_bytes) == (1, {Code.OK: 1}, len(KEY))


async def test_a_wrong_http_method_gets_405_and_bypasses_the_inline_fast_path() -> None:
    async with running() as server:
        client = await server.client()
        answers = [await client.exchange(post(b"/v3/kv/range", KEY, method=b"PUT")) for _ in range(3)]
        assert answers[0].startswith(b"HTTP/1.1 405 ")
        assert len(set(answers)) == 1
        assert server.kv.begun == 0


@pytest.mark.parametrize(("host", "begun"), [("a", 1), ("b", 0)])
async def test_the_host_whitelist_is_enforced_on_the_inline_fast_path(host: str, begun: int) -> None:
    def only(table: Table) -> Table:
        return AllVersions(guard_hosts(table, [host]), table)

    async with running(only) as server:
        client = await server.client()
        answers = {await client.exchange(get()) for _ in range(2)}
        (answer,) = answers
        assert answer.startswith(b"HTTP/1.1 200 OK\r\n" if begun else b"HTTP/1.1 421 ")
        assert server.kv.begun == begun


class AllVersions:
    """Exempts `/version` from a guarded route table, because each connection's first request needs it."""

    def __init__(self, guarded: Table, table: Table) -> None:
        self._table = table
        self._guarded = guarded

    def find(self, request: Request) -> Handler:
        return (self._table if request.target == "/version" else self._guarded).find(request)


async def test_setting_max_concurrent_streams_disables_the_inline_fast_path() -> None:
    """With a concurrency limit, a call may have to queue, which requires a task."""
    async with running(concurrent_streams=1) as server:
        client = await server.client()
        for _ in range(3):
            assert (await client.exchange(get())).startswith(b"HTTP/1.1 200 OK\r\n")
        assert server.kv.begun == 0


# -- closing connections


async def test_a_disconnect_during_a_fast_path_call_counts_as_one_cancelled_call_in_metrics(
    autojump_clock: MockClock,
) -> None:
    async with running() as server:
        client = await server.client()
        await answered(server, client, put(), server.kv.wake)
        before = server.counts()
        await client.exchange(put())
        waiter = server.kv.waiters[0]
        assert waiter.is_waiting
        client.socket.close()
        await trio.sleep(1)
        assert not waiter.is_waiting
        assert server.listener.status().connections == 0
        server.kv.wake()
        waiter.fail(NO_LEADER)
        assert differences(before, server.counts())["Put"] == Counts(1, {Code.CANCELED: 1}, len(KEY), 0)


async def test_shutdown_lets_a_pending_fast_path_call_finish(autojump_clock: MockClock) -> None:
    async with running() as server:
        idle, busy = await server.client(), await server.client()
        for client in (idle, busy):
            await answered(server, client, put(), server.kv.wake)
        await busy.exchange(put())
        server.listener.stop(grace_seconds=5)
        await trio.sleep(1)
        assert idle.is_ended()
        assert not busy.is_ended()
        server.kv.wake()
        answer = await busy.received()
        assert answer.startswith(b"HTTP/1.1 200 OK\r\n")
        assert b"Connection: close\r\n" in answer
        assert server.listener.status().connections == 0


async def test_shutdown_cancels_a_pending_fast_path_call_after_the_grace_period(autojump_clock: MockClock) -> None:
    async with running() as server:
        client = await server.client()
        await answered(server, client, put(), server.kv.wake)
        before = server.counts()
        await client.exchange(put())
        server.listener.stop(grace_seconds=5)
        await trio.sleep(4)
        assert server.listener.status().busy == 1
        await trio.sleep(2)
        assert client.is_ended()
        server.kv.wake()
        assert differences(before, server.counts())["Put"] == Counts(1, {Code.CANCELED: 1}, len(KEY), 0)


@pytest.mark.parametrize("is_inline", [False, True])
async def test_shutdown_lets_a_response_be_read_within_the_grace_period(autojump_clock: MockClock, is_inline) -> None:
    async with running() as server:
        reading, stalled = await server.client(), await server.client()
        server.kv.value = b"v" * 750_000
        for client in (reading, stalled):
            expected = await read_slowly(client, get(), 1)
        begun = server.kv.begun
        for number, client in enumerate((reading, stalled)):
            client.socket.sendall(get() if is_inline else get(KEY, b"New-%d: header" % number))
        await trio.sleep(1)
        assert server.kv.begun - begun == 2 * is_inline
        server.listener.stop(grace_seconds=5)
        await trio.sleep(2)
        assert await read_slowly(reading, b"", 0.1) == expected
        assert reading.is_ended()
        assert server.listener.status().connections == 1
        await trio.sleep(5)
        assert server.listener.status().connections == 0


async def test_shutdown_does_not_wait_for_a_half_closed_client_with_an_unread_response(
    autojump_clock: MockClock,
) -> None:
    async with running() as server:
        client = await server.client()
        server.kv.value = b"v" * 3_000_000
        await read_slowly(client, get(), 1)
        client.socket.sendall(get())
        client.socket.shutdown(socket.SHUT_WR)
        await trio.sleep(60)
        assert server.kv.begun == 1
        assert server.listener.status().connections == 1
        server.listener.stop(grace_seconds=5)
        await trio.sleep(2)
        assert server.listener.status().connections == 0


async def test_a_half_closed_client_gets_a_complete_large_response(autojump_clock: MockClock) -> None:
    """The response is not truncated, however slowly the client reads."""
    async with running() as server:
        client = await server.client()
        server.kv.value = b"v" * 3_000_000
        expected = await read_slowly(client, get(), 1)
        assert len(expected) > 4_000_000
        client.socket.sendall(get())
        client.socket.shutdown(socket.SHUT_WR)
        received = b""
        while more := client.socket.recv(1 << 20) if received else await first_piece(client):
            received += more
            await trio.sleep(2)
        assert received == expected
        assert server.kv.begun == 1


async def first_piece(client: Client) -> bytes:
    await trio.sleep(60)
    return client.socket.recv(1 << 20)


async def read_slowly(client: Client, request: bytes, seconds: float) -> bytes:
    client.socket.sendall(request)
    received = b""
    while more := await client.received():
        received += more
        await trio.sleep(seconds)
    return received
