"""TLS streams over loopback deliver all data, even when the socket buffers are full."""

import random
import socket
import ssl

import pytest
import trio
import trio.testing

from tests.net.tls.authority import Authority, connected
from trioetcd.client import Tls
from trioetcd.client.transport.secure import SecureConnector
from trioetcd.config.tls import TlsConfig
from trioetcd.log import null_logger
from trioetcd.net.sockets import EpollReader, take_socket
from trioetcd.net.tls.handshake import SecureStream
from trioetcd.net.tls.reasons import TlsFailure
from trioetcd.net.tls.server import TlsServer


@pytest.fixture(params=["files", "SSLContext"])
def connector(request: pytest.FixtureRequest, authority: Authority) -> SecureConnector:
    ca = authority.file.path
    return SecureConnector(
        Tls(ca=ca) if request.param == "files" else ssl.create_default_context(cafile=ca), has_grpc=False
    )


async def secure_pair(
    authority: Authority, connector: SecureConnector, reader: EpollReader | None = None
) -> tuple[SecureStream, SecureStream]:
    """Return the client's and the server's stream."""
    listening = TlsServer(TlsConfig(own=authority.issue("localhost")), endpoint="client", log=null_logger())
    ends = await connected()
    streams = []
    async with trio.open_nursery() as nursery:

        async def serve() -> None:
            streams.append(await listening.secure(ends[1], reader=reader))

        nursery.start_soon(serve)
        client = await connector.secure(take_socket(ends[0]), "localhost")
    return client, streams[0]


async def receive_exactly(stream: trio.abc.Stream, size: int) -> bytes:
    data = b""
    while len(data) < size:
        part = await stream.receive_some(random.Random(len(data)).choice([1, 100, 20_000, 65_536]))
        assert part, f"expected {size} bytes, got EOF after {len(data)}"
        data += part
    return data


@pytest.mark.parametrize("size", [1, 2, 16_384, 65_536, 65_537, 3_000_000])
async def test_data_arrives_intact_through_a_small_socket_send_buffer(
    authority: Authority, size: int, connector: SecureConnector
) -> None:
    client, server = await secure_pair(authority, connector)
    data = random.Random(size).randbytes(size)
    for sender, receiver in ((client, server), (server, client)):
        sender._sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)  # the socket has no public accessor
        async with trio.open_nursery() as nursery:
            nursery.start_soon(sender.send_all, data)
            assert await receive_exactly(receiver, size) == data
    await client.aclose()
    assert await server.receive_some() == b""
    assert await server.receive_some() == b""
    await server.aclose()


async def test_send_nowait_stops_when_the_send_buffer_is_full_and_resumes_without_losing_data(
    authority: Authority, connector: SecureConnector
) -> None:
    client, server = await secure_pair(authority, connector)
    data = random.Random(7).randbytes(6_000_000)
    sent = 0
    while taken := client.send_nowait(data[sent : sent + 50_000]):
        sent += taken
    assert 0 < sent < len(data)
    received = b""
    while sent < len(data):
        if taken := client.send_nowait(memoryview(data)[sent : sent + 33_333]):
            sent += taken
        else:
            received += await server.receive_some()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(client.send_all, b"end")
        received += await receive_exactly(server, len(data) + 3 - len(received))
    assert received == data + b"end"
    await client.aclose()
    await server.aclose()


async def test_send_nowait_returns_zero_while_the_socket_buffer_is_full(
    authority: Authority, connector: SecureConnector
) -> None:
    client, server = await secure_pair(authority, connector)
    while client.send_nowait(b"x" * 10_000):
        pass
    # The rest of a TLS record must be sent first, and the socket is still full.
    assert client.send_nowait(b"y") == 0
    await client.aclose()
    await server.aclose()


async def test_peeking_consumes_nothing(authority: Authority, connector: SecureConnector) -> None:
    client, server = await secure_pair(authority, connector)
    await client.send_all(b"PRI * and the rest")
    assert await server.peek(4) == b"PRI "
    assert await server.peek(4) == b"PRI "
    assert await server.receive_some() == b"PRI * and the rest"
    await client.aclose()
    await server.aclose()


async def test_eof_without_close_notify_is_a_normal_eof(authority: Authority, connector: SecureConnector) -> None:
    client, server = await secure_pair(authority, connector)
    await client.send_all(b"last words")
    client._sock.__class__.__base__.shutdown(client._sock, socket.SHUT_WR)  # close without a TLS close_notify
    assert await server.receive_some() == b"last words"
    assert await server.receive_some() == b""
    await server.aclose()
    await client.aclose()


async def test_a_stream_can_still_receive_after_send_eof(authority: Authority, connector: SecureConnector) -> None:
    client, server = await secure_pair(authority, connector)
    await client.send_all(b"x" * 20_000)
    assert await server.receive_some(5) == b"x" * 5  # the remaining bytes stay buffered
    await server.send_eof()
    await client.send_all(b"y" * 20_000)
    assert await client.receive_some() == b""
    assert await receive_exactly(server, 39_995) == b"x" * 19_995 + b"y" * 20_000
    await client.aclose()
    assert await server.receive_some() == b""
    await server.aclose()


async def test_data_sent_with_the_end_of_the_handshake_is_read(authority: Authority) -> None:
    """The first request is sent before the server has read the end of the handshake."""
    reader = EpollReader.create()
    if reader is None:
        pytest.skip("this system has no epoll")
    async with trio.open_nursery() as nursery:
        await nursery.start(reader.run)
        own = authority.issue("localhost")
        listening = TlsServer(TlsConfig(own=own), endpoint="client", log=null_logger())
        client, server = await connected()
        context = ssl.create_default_context(cafile=authority.file.path)
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        tls = context.wrap_bio(incoming, outgoing, server_hostname="localhost")
        results = []

        async def serve() -> None:
            results.append(await listening.secure(server, reader=reader))

        nursery.start_soon(serve)
        while True:
            try:
                tls.do_handshake()
                break
            except ssl.SSLWantReadError:
                await client.send_all(outgoing.read())
                incoming.write(await client.receive_some())
        tls.write(b"first")
        await client.send_all(outgoing.read())
        while not results:
            await trio.testing.wait_all_tasks_blocked()
        assert await results[0].receive_some() == b"first"
        await results[0].aclose()
        await client.aclose()
        nursery.cancel_scope.cancel()
    reader.close()


async def test_a_corrupt_tls_record_raises_broken_resource_error_on_both_sides(
    authority: Authority, connector: SecureConnector
) -> None:
    client, server = await secure_pair(authority, connector)
    async with client, server:
        socket.socket.send(client._sock, b"\x17\x03\x03\x00\x20" + bytes(32))  # bypasses encryption
        for stream in (server, client):
            with pytest.raises(trio.BrokenResourceError) as broken:
                await stream.receive_some()
            assert isinstance(broken.value.__cause__, TlsFailure)


@pytest.mark.parametrize("has_reader", [False, True])
@pytest.mark.parametrize("last_words", [b"", b"last words"])
async def test_close_notify_ends_the_stream_while_the_socket_stays_open(
    authority: Authority, connector: SecureConnector, has_reader: bool, last_words: bytes
) -> None:
    """asyncio closes the socket only after it has received the reply to its close_notify."""
    reader = EpollReader.create() if has_reader else None
    async with trio.open_nursery() as nursery:
        if reader is not None:
            await nursery.start(reader.run)
        client, server = await secure_pair(authority, connector, reader)
        async with client, server:
            session = client._sock.session  # no public method sends close_notify alone
            records = session.encrypt(last_words) if last_words else b""
            session.close()
            socket.socket.send(client._sock, records + session.take_output())
            with trio.fail_after(10):
                assert [await server.receive_some() for _ in range(3)] == [last_words, b"", b""]
            assert server.has_hung_up()
            await server.send_all(b"reply")
            assert await client.receive_some() == b"reply"
        nursery.cancel_scope.cancel()
    if reader is not None:
        reader.close()
