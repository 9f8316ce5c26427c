"""`LeanSocketStream` over real sockets."""

import os
import socket

import pytest
import trio
from trio.testing import check_one_way_stream

from trioetcd.client.transport import endpoints
from trioetcd.net.http11 import BodyTooLarge, ServerConnection
from trioetcd.net.sockets import LeanSocketStream
from trioetcd.net.sockets.stream import enable_keepalive


async def open_pair() -> tuple[LeanSocketStream, trio.SocketStream]:
    ours, theirs = trio.socket.socketpair(socket.AF_UNIX)
    return LeanSocketStream.take_over(trio.SocketStream(ours)), trio.SocketStream(theirs)


async def test_the_stream_passes_the_trio_conformance_check_if_a_checkpoint_is_added_to_send_all(
    autojump_clock: object,
) -> None:
    class Yielding(LeanSocketStream):
        async def send_all(self, data: bytes) -> None:
            await trio.lowlevel.checkpoint()
            await super().send_all(data)

    async def make_pair() -> list[LeanSocketStream]:
        return [Yielding.take_over(trio.SocketStream(sock)) for sock in trio.socket.socketpair()]

    with trio.fail_after(10):
        await check_one_way_stream(make_pair, None)


async def test_data_and_eof_are_delivered_in_both_directions() -> None:
    lean, plain = await open_pair()
    async with lean, plain:
        await plain.send_all(b"ping")
        assert await lean.receive_some() == b"ping"
        await lean.send_all(b"pong")
        assert await plain.receive_some() == b"pong"
        await lean.send_eof()
        assert await plain.receive_some() == b""
        await plain.send_eof()
        assert await lean.receive_some() == b""


async def test_send_all_blocks_while_the_send_buffer_is_full() -> None:
    lean, plain = await open_pair()
    data = bytes(range(256)) * 20_000
    received = bytearray()

    async def read() -> None:
        while len(received) < len(data):
            received.extend(await plain.receive_some())

    async with lean, plain, trio.open_nursery() as nursery:
        assert lean.send_nowait(data) < len(data)
        with trio.move_on_after(0.02) as scope:
            await lean.send_all(data)
        assert scope.cancelled_caught
    lean, plain = await open_pair()
    async with lean, plain, trio.open_nursery() as nursery:
        nursery.start_soon(read)
        await lean.send_all(data)
    assert received == data


async def test_a_remote_close_raises_broken_resource_and_a_local_close_raises_closed_resource() -> None:
    lean, plain = await open_pair()
    await plain.aclose()
    with pytest.raises(trio.BrokenResourceError):
        await lean.send_all(b"x")
    await lean.aclose()
    with pytest.raises(trio.ClosedResourceError):
        await lean.send_all(b"x")
    with pytest.raises(trio.ClosedResourceError):
        await lean.receive_some()


async def test_closing_the_stream_makes_a_blocked_read_raise_closed_resource_error() -> None:
    lean, plain = await open_pair()

    async def wait() -> None:
        with pytest.raises(trio.ClosedResourceError):
            await lean.receive_some()

    async with plain, trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await trio.testing.wait_all_tasks_blocked()
        await lean.aclose()


async def test_the_response_to_a_rejected_upload_reaches_the_client() -> None:
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    address = listeners[0].socket.getsockname()

    async def serve() -> None:
        accepted = await listeners[0].accept()
        descriptor = accepted.socket.fileno()
        connection = ServerConnection(LeanSocketStream.take_over(accepted))
        with socket.socket(fileno=os.dup(descriptor)) as same:
            assert same.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            assert same.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        assert await connection.next_request() is not None
        with pytest.raises(BodyTooLarge):
            await connection.read_body(1000)
        await connection.respond(429, [], b"too much")
        assert await connection.next_request() is None
        await connection.aclose()
        await listeners[0].aclose()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve)
        client = await trio.open_tcp_stream(address[0], address[1])
        async with client:
            await client.send_all(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000\r\n\r\n")
            answer = bytearray()

            async def read() -> None:
                while data := await client.receive_some():
                    answer.extend(data)

            async with trio.open_nursery() as uploading:
                uploading.start_soon(read)
                for _ in range(10):
                    await client.send_all(b"x" * 100_000)
                await client.send_eof()
            assert answer.startswith(b"HTTP/1.1 429 Too Many Requests\r\n")
            assert b"Connection: close\r\n" in answer
            assert answer.endswith(b"too much")


async def test_peek_waits_until_the_requested_number_of_bytes_has_arrived(autojump_clock: object) -> None:
    ours, theirs = await open_pair()
    async with ours, theirs, trio.open_nursery() as nursery:
        await theirs.send_all(b"PR")

        async def send_rest() -> None:
            await trio.sleep(0.5)
            await theirs.send_all(b"I *")

        nursery.start_soon(send_rest)
        assert await ours.peek(4) == b"PRI "
        assert await ours.receive_some() == b"PRI *"


@pytest.mark.skipif(not hasattr(socket, "TCP_KEEPIDLE"), reason="needs Linux's name for the option")
@pytest.mark.parametrize(("enable", "seconds"), [(enable_keepalive, 15), (endpoints._keep_alive, 10)])
def test_the_idle_time_of_keepalives_is_set_under_its_name_on_macos(monkeypatch, enable, seconds) -> None:
    monkeypatch.setattr(socket, "TCP_KEEPALIVE", option := socket.TCP_KEEPIDLE, raising=False)
    monkeypatch.delattr(socket, "TCP_KEEPIDLE")
    with socket.socket() as sock:
        enable(sock)
        assert sock.getsockopt(socket.IPPROTO_TCP, option) == seconds
