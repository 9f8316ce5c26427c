"""Streams over WebSocket, as browsers open them."""

import json

import pytest
import trio
from trio_websocket import ConnectionClosed, wrap_client_stream

from tests.frontend.fakes import HEADER_JSON, FakeMember
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.storage.mvcc.watch_delivery import WatchDelivery

CREATE = '{"create_request":{"key":"YQ=="}}'
KEYED = b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
HANDSHAKE = b"GET %b HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n" + KEYED
CREATED = (b'{"result":{"header":%b,"created":true}}' % HEADER_JSON).decode()


async def test_a_watch_accepts_text_and_binary_frames_and_ends_when_the_websocket_closes(
    autojump_clock, serve, member: FakeMember
) -> None:
    async with serve() as server, trio.open_nursery() as nursery:
        websocket = await wrap_client_stream(nursery, server.stream(), "test", "/v3/watch")
        await websocket.send_message(CREATE)
        assert await websocket.get_message() == CREATED
        await websocket.send_message(CREATE.encode())
        assert await websocket.get_message() == CREATED
        [session] = member.services.watch.sessions
        assert len(session.requests) == 2
        await websocket.aclose()
        await trio.testing.wait_all_tasks_blocked()
        assert session.closed
        assert server.client_listener.status().connections == 0


@pytest.mark.parametrize("by", ["subprotocol", "cookie"])
async def test_the_auth_token_is_read_from_a_subprotocol_or_cookie(
    autojump_clock, serve, member: FakeMember, by: str
) -> None:
    subprotocols = ["Bearer", "tok.1"] if by == "subprotocol" else None
    headers = [(b"cookie", b'version=2; a={"b": 1}; c=\xff; token=tok.1')] if by == "cookie" else None
    async with serve() as server, trio.open_nursery() as nursery:
        websocket = await wrap_client_stream(
            nursery, server.stream(), "test", "/v3/watch", subprotocols=subprotocols, extra_headers=headers
        )
        assert websocket.subprotocol == ("Bearer" if by == "subprotocol" else None)
        assert [context.token for context in member.services.watch.contexts] == ["tok.1"]
        await websocket.aclose()


async def test_an_error_is_sent_as_the_last_message_before_the_websocket_closes(
    autojump_clock, serve, member: FakeMember
) -> None:
    async with serve() as server, trio.open_nursery() as nursery:
        websocket = await wrap_client_stream(nursery, server.stream(), "test", "/v3/watch")
        await websocket.send_message("{bad")
        assert json.loads(await websocket.get_message())["code"] == 2
        with pytest.raises(ConnectionClosed):
            await websocket.get_message()
        websocket = await wrap_client_stream(nursery, server.stream(), "test", "/v3/watch")
        await websocket.send_message(CREATE)
        assert await websocket.get_message() == CREATED
        member.services.watch.sessions[-1].tell(ApiError.of(ErrorKind.NO_LEADER))
        assert json.loads(await websocket.get_message())["error"]["http_code"] == 503
        with pytest.raises(ConnectionClosed):
            await websocket.get_message()


async def test_a_broken_connection_ends_the_watch(autojump_clock, serve, member: FakeMember) -> None:
    async with serve() as server:
        stream = server.stream()
        async with trio.open_nursery() as nursery:
            websocket = await wrap_client_stream(nursery, stream, "test", "/v3/watch")
            await websocket.send_message(CREATE)
            await websocket.get_message()
            nursery.cancel_scope.cancel()
        await stream.aclose()
        await trio.testing.wait_all_tasks_blocked()
        [session] = member.services.watch.sessions
        assert session.closed
        assert server.client_listener.status().connections == 0


async def test_an_idle_websocket_stays_open(serve, member: FakeMember, autojump_clock: trio.testing.MockClock) -> None:
    async with serve() as server, trio.open_nursery() as nursery:
        websocket = await wrap_client_stream(nursery, server.stream(), "test", "/v3/watch")
        await websocket.send_message(CREATE)
        assert await websocket.get_message() == CREATED
        await trio.sleep(3600)
        member.services.watch.sessions[0].tell(WatchDelivery(0, 3, canceled=True))
        assert "canceled" in await websocket.get_message()
        await websocket.aclose()


async def test_a_message_over_the_size_limit_closes_the_websocket_with_code_1009(autojump_clock, serve) -> None:
    async with serve() as server, trio.open_nursery() as nursery:
        websocket = await wrap_client_stream(nursery, server.stream(), "test", "/v3/watch")
        await websocket.send_message(" " * 5_000_000)
        with pytest.raises(ConnectionClosed) as caught:
            await websocket.get_message()
        assert caught.value.reason.code == 1009


async def test_invalid_handshakes_are_rejected(autojump_clock, serve) -> None:
    upgrade = b"HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    async with serve() as server:
        answer = await server.exchange(b"GET /v3/watch " + upgrade + b"\r\n")
        assert answer.startswith(b"HTTP/1.1 400 Bad Request\r\n")
        assert b"Sec-Websocket-Version: 13\r\n" in answer
        assert answer.endswith(b"\r\n\r\nBad Request\n")
        assert (await server.exchange(b"GET /health " + upgrade + KEYED + b"\r\n")).startswith(b"HTTP/1.1 200 OK\r\n")


@pytest.mark.parametrize(
    "field",
    [
        b"",
        b"Sec-WebSocket-Protocol: Bearer, \xff",
        b"Sec-WebSocket-Extensions: \xff;;=,",
        b"Cookie: \xff=;;",
        b"Connection: \xff",
    ],
)
async def test_the_handshake_succeeds_despite_malformed_optional_headers(autojump_clock, serve, field: bytes) -> None:
    async with serve() as server:
        stream = server.stream()
        await stream.send_all(HANDSHAKE % b"/v3/watch" + (field + b"\r\n" if field else b"") + b"\r\n")
        answer = bytes(await stream.receive_some())
        assert answer.startswith(b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n")
        assert b"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n" in answer  # the example of RFC 6455, 1.3
        await stream.aclose()


async def test_an_unknown_path_is_rejected(autojump_clock, serve) -> None:
    async with serve() as server:
        answer = await server.exchange(HANDSHAKE % b"/v3/nope" + b"\r\n")
        assert answer.partition(b"\r\n\r\n")[2] == b'\x81\x34{"error":"Not Found","code":5,"message":"Not Found"}'


async def test_a_client_that_sends_a_frame_before_the_handshake_completes_gets_no_response(
    autojump_clock, serve
) -> None:
    async with serve() as server:
        assert await server.exchange(HANDSHAKE % b"/v3/watch" + b"\r\n\x81\x80\0\0\0\0") == b""


async def test_a_unary_call_runs_only_after_the_client_closes_the_websocket(
    autojump_clock, serve, member: FakeMember
) -> None:
    async with serve() as server, trio.open_nursery() as nursery:
        websocket = await wrap_client_stream(nursery, server.stream(), "test", "/v3/kv/put")
        await websocket.send_message('{"key":"YQ=="}')
        await trio.testing.wait_all_tasks_blocked()
        assert member.services.kv.calls == []
        await websocket.aclose()
        await trio.testing.wait_all_tasks_blocked()
        assert [request.key for request, _ in member.services.kv.calls] == [b"a"]
