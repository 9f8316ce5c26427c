"""A single in-memory member that serves requests inline over real sockets."""

import gc
import json
import select
from base64 import b64encode
from collections.abc import Iterator, Sequence
from dataclasses import replace
from random import Random

import pytest
import trio

from tests.harness.cycles import assert_no_cycles, collector_off, is_connection
from tests.node.auth.auth_calls import set_up
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.config import Url
from trioetcd.frontend.grpc.server import _TICK_SECONDS
from trioetcd.net.http11 import ClientConnection, ServerGone
from trioetcd.net.http11.reaper import _SWEEP_SECONDS
from trioetcd.net.sockets import LeanSocketStream
from trioetcd.node.environment import Environment
from trioetcd.storage.disk.filesystem import DiskFailure
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.disk import CrashMode
from trioetcd.testing.member import MemoryMember

pytestmark = pytest.mark.skipif(not hasattr(select, "epoll"), reason="this system has no epoll")

HTTP2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"
GRPC_WATCH = (
    b"\0\0\x30\1\4\0\0\0\1\x83\x86\4\x19/etcdserverpb.Watch/Watch\x0f\x10\x10application/grpc"
    b"\0\0\x0a\0\0\0\0\0\1\0\0\0\0\5\x0a\3\x0a\1k"
)
OF_A_CONNECTION = {"LeanSocketStream", "ServerConnection", "Http1Session", "GrpcSession", "WatchSession", "WatchStream"}
DRIVER_TASK = "trioetcd.node.consensus.driver.RaftDriver.run"


class AnyPort:
    """A `Network` that listens on free ports of 127.0.0.1."""

    def __init__(self) -> None:
        self.last_port = 0

    async def listen(self, urls: Sequence[Url]) -> list[trio.SocketListener]:
        listeners = [one for _ in urls for one in await trio.open_tcp_listeners(0, host="127.0.0.1")]
        if listeners:
            self.last_port = listeners[-1].socket.getsockname()[1]
        return listeners

    async def connect(self) -> ClientConnection:
        """Connect to the client listener, which is opened last."""
        return ClientConnection(await trio.open_tcp_stream("127.0.0.1", self.last_port), host="localhost")


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> AnyPort:
    """Give all members a real network. Their disks stay in memory."""
    network = AnyPort()
    in_memory = MemoryMember._environment

    def environment(member: MemoryMember) -> Environment:
        return replace(in_memory(member), network=network)

    monkeypatch.setattr(MemoryMember, "_environment", environment)
    return network


async def put(connection: ClientConnection, value: bytes) -> None:
    body = b'{"key":"aw==","value":"%b"}' % b64encode(value)
    response = await connection.request("POST", "/v3/kv/put", [], body)
    assert response.status == 200


async def get(connection: ClientConnection) -> bytes:
    return (await connection.request("POST", "/v3/kv/range", [], b'{"key":"aw=="}')).body


async def test_the_raft_task_fsyncs_a_put_and_the_put_fails_if_the_fsync_fails(network: AnyPort) -> None:
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        member.may_fail = True
        connection = await network.connect()
        for _ in range(3):  # a connection's first requests are served by its task, not inline
            await put(connection, b"old")
        synced_by: list[str] = []

        def look(operation: str) -> None:
            if operation.startswith("sync "):
                synced_by.append(trio.lowlevel.current_task().name)

        member.before_operation = look
        await put(connection, b"old")
        assert synced_by == [DRIVER_TASK]
        member.filesystem.fail_sync()
        with pytest.raises(ServerGone):
            await put(connection, b"new")
        await connection.aclose()
        await member.wait_ended()
        assert isinstance(member.failure, ExceptionGroup)
        _, others = member.failure.split(DiskFailure)
        assert others is None
        member.filesystem.crash(Random(0), CrashMode.DROP)
        member.engines.crash(CrashMode.DROP)
        await member.start()
        await cluster.wait_leader()
        connection = await network.connect()
        assert b64encode(b"old") in await get(connection)
        await connection.aclose()


async def answer_to(connection: ClientConnection, path: str, body: bytes, *fields: tuple[bytes, bytes]) -> object:
    response = await connection.request("POST", f"/v3/kv/{path}", fields, body)
    return response.status, json.loads(response.body)


def garbled(random: Random, body: bytes) -> bytes:
    """Corrupt a body, usually keeping its size so that the request hits the header cache."""
    place = random.randrange(len(body))
    other = random.choice([b"=", b"====", b'"', b"\\", b" ", b"\n", b"A", b"R", b"-", b"}", b"\xff", b'","value":"'])
    return body[:place] + other + body[place + random.choice([len(other), len(other), 0]) :]


async def test_the_inline_fast_path_returns_the_same_responses_as_serving_requests_in_a_task(network: AnyPort) -> None:
    random = Random(0)
    requests = []
    for path, body in (
        ("put", b'{"key":"Zm9vYmFy","value":"YmFyYg=="}'),
        ("put", b'{"key": "Zm9v", "value": "YmFy"}'),
        ("put", b'{"key":"YQ==","value":""}'),
        ("put", b'{"key":"","value":"YQ=="}'),
        ("put", b'{"key":"YQ==","value":"YQ==","lease":"1000"}'),
        ("put", b'{"key":"YQ==","value":"%b"}' % b64encode(bytes(2000))),
        ("range", b'{"key":"Zm9vYmFy"}'),
        ("range", b'{"key": "Zm9v"}'),
    ):
        requests += [(path, garbled(random, body) if number % 2 else body) for number in range(120)]
    requests.append(("range", b'{"key":"AA==","range_end":"AA=="}'))
    outcomes = []
    for fields in ([], [(b"Grpc-Timeout", b"60S")]):  # a deadline requires a task
        async with MemoryCluster(1, max_request_bytes=1500):
            connection = await network.connect()
            answers = [await answer_to(connection, *request, *fields) for request in requests]
            metrics = (await connection.request("GET", "/metrics")).body.splitlines()
            counted = [line for line in metrics if line.startswith((b"grpc_server", b"etcd_network_client"))]
            outcomes.append(answers + counted)
            await connection.aclose()
    assert outcomes[0] == outcomes[1]


async def test_anonymous_puts_on_an_open_connection_are_rejected_once_auth_is_enabled(network: AnyPort) -> None:
    async with MemoryCluster(1, bcrypt_cost=4) as cluster:
        (member,) = cluster.members
        connection = await network.connect()
        for _ in range(4):
            await put(connection, b"old")
        await set_up(member)
        for _ in range(3):
            _, refusal = await answer_to(connection, "put", b'{"key":"aw==","value":"bmV3"}')
            assert refusal["message"] == "etcdserver: user name is empty"
        assert member.parts.machine.store.get(b"k").value == b"old"
        await connection.aclose()


async def test_a_put_does_not_get_the_late_result_of_the_previous_put(
    network: AnyPort, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with MemoryCluster(1) as cluster:
        connection = await network.connect()
        for _ in range(4):
            await put(connection, b"old")
        send, waiters = trio.open_memory_channel(2)
        monkeypatch.setattr(cluster.members[0].parts.proposals, "enqueue", lambda _, waiter: send.send_nowait(waiter))

        async def end_calls() -> None:
            first = await waiters.receive()
            first.fail(ApiError.of(ErrorKind.TIMEOUT))
            second = await waiters.receive()
            first.wake(m.PutResponse(header=m.ResponseHeader(revision=100)))
            second.wake(m.PutResponse(header=m.ResponseHeader(revision=101)))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(end_calls)
            first, second = [await answer_to(connection, "put", b'{"key":"aw==","value":"bmV3"}') for _ in range(2)]
        assert (first[0], second[1]["header"]["revision"]) == (503, "101")
        await connection.aclose()


async def test_concurrent_puts_share_one_fsync_and_a_later_burst_of_fewer_puts_is_also_fsynced(
    network: AnyPort,
) -> None:
    request = b'POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 29\r\n\r\n{"key":"aw==","value":"bmV3"}'
    async with MemoryCluster(1) as cluster:
        streams = [
            LeanSocketStream.take_over(await trio.open_tcp_stream("127.0.0.1", network.last_port)) for _ in range(8)
        ]

        async def syncs_of_burst(size: int) -> list[str]:
            operations = []
            cluster.members[0].before_operation = lambda name: operations.append((name, trio.lowlevel.current_task()))
            for stream in streams[:size]:
                stream.send_nowait(request)
            for stream in streams[:size]:
                assert (await stream.receive_some()).startswith(b"HTTP/1.1 200 ")
            return [task.name for name, task in operations if name.startswith("sync ")]

        assert [DRIVER_TASK] in [await syncs_of_burst(8) for _ in range(6)]
        assert await syncs_of_burst(5)
        for stream in streams:
            await stream.aclose()


@pytest.fixture
def no_collector() -> Iterator[None]:
    with collector_off():
        yield


def live_connection_types() -> set[str]:
    return {type(one).__name__ for one in gc.get_objects()} & OF_A_CONNECTION


@pytest.mark.usefixtures("no_collector")
async def test_closed_connections_are_freed_without_garbage_collection(network: AnyPort) -> None:
    """Otherwise, thousands of closed connections leave half a million objects, whose collection takes a second."""
    watch = b'POST /v3/watch HTTP/1.1\r\nHost: a\r\nContent-Length: 33\r\n\r\n{"create_request":{"key":"aw=="}}'
    async with MemoryCluster(1):
        for opening, answer in (
            (b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n", b"etcdserver"),
            (watch, b'"created":true'),
            (HTTP2 + GRPC_WATCH, b"\x18\1"),
        ):
            stream = await trio.open_tcp_stream("127.0.0.1", network.last_port)
            await stream.send_all(opening)
            received = b""
            while answer not in received:
                received += await stream.receive_some()
            assert live_connection_types(), (
                "test setup failed: found no live connection or session objects while a connection was open"
            )
            # Two checks of the timers put a connection aside. Neither may leave a reference to it.
            await trio.sleep(3 * max(_TICK_SECONDS, _SWEEP_SECONDS))
            await stream.aclose()
        with trio.fail_after(10):
            while live_connection_types():  # noqa: ASYNC110 # no event tells
                await trio.sleep(0.01)


async def test_refused_input_leaves_no_cycles(network: AnyPort) -> None:
    def post(path: bytes, body: bytes, framing: bytes = b"") -> bytes:
        framing = framing or b"Content-Length: %d" % len(body)
        return b"POST %b HTTP/1.1\r\nHost: a\r\n%b\r\n\r\n%b" % (path, framing, body)

    paths = (b"/v3/watch", b"/v3/kv/put", b"/v3/lease/keepalive", b"/v2/keys/a", b"/v2/members", b"/unknown")
    openings = [
        b"not HTTP\r\n\r\n",
        b"PUT /v2/members/1 HTTP/1.1\r\nHost: a\r\n\r\n",
        b"DELETE /v2/members/1 HTTP/1.1\r\nHost: a\r\n\r\n",
        b"DELETE /v2/members/x HTTP/1.1\r\nHost: a\r\n\r\n",
        *(post(path, b"not JSON") * 4 for path in paths),
        *(post(path, b'{"key":"aw==","lease":9}') * 4 + b"not HTTP\r\n\r\n" for path in paths),
        *(post(path, b"not a chunk\r\n", b"Transfer-Encoding: chunked") for path in paths),
        *(post(path, b"{", b"Content-Length: 2") for path in paths),
        HTTP2 + b"\xff" * 9,
        HTTP2 + GRPC_WATCH + b"\xff" * 9,
        HTTP2 + GRPC_WATCH[:-5] + b"\xff" * 5,
        HTTP2 + GRPC_WATCH[:-9] + b"\xff" * 9,
    ]
    async with MemoryCluster(1, enable_v2=True):
        with collector_off():
            for opening in openings:
                async with await trio.open_tcp_stream("127.0.0.1", network.last_port) as stream:
                    await stream.send_all(opening)
                    await trio.testing.wait_all_tasks_blocked(0.005)
                    await stream.send_eof()
                    async for _ in stream:
                        pass
            await trio.sleep(3 * max(_TICK_SECONDS, _SWEEP_SECONDS))
            assert_no_cycles(is_connection)
