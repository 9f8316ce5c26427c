"""Unary gRPC calls: responses, etcd's error messages, deadlines and cancellation."""

import gzip

import pytest
import trio

from tests.frontend.fakes import HEADER, FakeMember
from tests.frontend.grpc.rig import Answer, GrpcClient, framed, serving
from trioetcd.api import messages as m
from trioetcd.api import proto_codec
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.api.services import RPCS

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"


async def test_a_unary_response_consists_of_headers_one_message_and_trailers(tcp: bool) -> None:
    member = FakeMember()
    async with serving(member, tcp=tcp) as server:
        client = await server.client()
        for _ in range(3):
            answer = await client.call(PUT, m.PutRequest(key=b"k", value=b"v"))
            assert answer.headers == {":status": "200", "content-type": "application/grpc"}
            assert answer.messages(m.PutResponse) == [m.PutResponse(header=HEADER)]
            assert answer.trailers == {"grpc-status": "0", "grpc-message": ""}
        assert [request for request, _ in member.services.kv.calls] == [m.PutRequest(key=b"k", value=b"v")] * 3
        calls = member.rpcs.of(next(rpc for rpc in RPCS if rpc.name == "Put"))
        assert (calls.started_count, calls.handled_counts[0]) == (3, 3)


async def test_the_auth_token_and_require_leader_flag_are_read_from_metadata(tcp: bool) -> None:
    member = FakeMember()
    async with serving(member, tcp=tcp) as server:
        client = await server.client()
        await client.call(PUT, m.PutRequest(key=b"k"), token="abc")
        await client.call(PUT, m.PutRequest(key=b"k"), authorization="Bearer def", hasleader="true")
        await client.call(PUT, m.PutRequest(key=b"k"))
    contexts = [context for _, context in member.services.kv.calls]
    assert [(context.token, context.require_leader) for context in contexts] == [
        ("abc", False),
        ("def", True),
        (None, False),
    ]


REFUSALS = {
    "an error of the service": (PUT, [m.PutRequest()], {}, (3, "etcdserver: key is not provided")),
    "an unknown method": (
        "/etcdserverpb.KV/Frobnicate",
        [b""],
        {},
        (12, "unknown method Frobnicate for service etcdserverpb.KV"),
    ),
    "an unknown service": ("/a.B/C", [b""], {}, (12, "unknown service a.B")),
    "no method at all": ("/nothing", [b""], {}, (12, 'malformed method name: "/nothing"')),
    "a message that is none": (PUT, [b"\x0a\x05k"], {}, (13, "grpc: error unmarshalling request: ")),
    "a message that is too large": (
        PUT,
        [bytes(2_097_153)],
        {},
        (8, "grpc: received message larger than max (2097153 vs. 2097152)"),
    ),
    "no message": (PUT, [], {}, (13, "a unary call requires exactly one request message, got 0")),
    "two messages": (PUT, [b"", b""], {}, (13, "a unary call requires exactly one request message, got 2")),
    "a deadline that is none": (
        RANGE,
        [m.RangeRequest(key=b"k")],
        {"grpc_timeout": "soon"},
        (13, "malformed grpc-timeout: 'soon'"),
    ),
}


@pytest.mark.parametrize("name", REFUSALS)
async def test_error_messages_match_etcd(name: str) -> None:
    path, messages, metadata, (code, text) = REFUSALS[name]
    async with serving(FakeMember()) as server:
        client = await server.client()
        stream_id = await client.start(path, end=not messages, **metadata)
        body = b"".join(map(framed, messages))
        while body:
            size = min(len(body), 16_384, client.h2.local_flow_control_window(stream_id))
            if not size:
                await client.until(
                    lambda: client.h2.local_flow_control_window(stream_id) or client.answers[stream_id].has_ended
                )
            if client.answers[stream_id].has_ended:
                break
            client.h2.send_data(stream_id, body[:size], end_stream=size == len(body))
            body = body[size:]
            await client.flush()
        answer = client.answers[stream_id]
        await client.until(lambda: answer.has_ended)
        assert answer.status[0] == code
        assert answer.status[1].startswith(text)
        assert not answer.data
        assert (await client.call(PUT, m.PutRequest(key=b"k"))).status == (0, ""), (
            "the connection must remain usable after a rejected call"
        )


async def test_gzip_requests_are_decompressed_and_rejected_if_corrupt_or_over_the_size_limit() -> None:
    member = FakeMember()
    async with serving(member) as server:
        client = await server.client()

        async def send(data: bytes, encoding: str) -> tuple[int, str]:
            stream_id = await client.start(PUT, grpc_encoding=encoding)
            client.h2.send_data(stream_id, b"\1" + len(data).to_bytes(4) + data, end_stream=True)
            await client.flush()
            await client.until(lambda: client.answers[stream_id].has_ended)
            return client.answers[stream_id].status

        packed = gzip.compress(proto_codec.encode(m.PutRequest(key=b"k", value=b"v" * 1000)))
        assert await send(packed, "gzip") == (0, "")
        assert member.services.kv.calls[0][0] == m.PutRequest(key=b"k", value=b"v" * 1000)
        assert await send(packed[:-9], "gzip") == (
            13,
            "grpc: failed to decompress the received message: unexpected EOF",
        )
        second = gzip.compress(proto_codec.encode(m.PutRequest(value=b"second member")))
        assert await send(packed + second, "gzip") == (0, "")
        assert member.services.kv.calls[-1][0] == m.PutRequest(key=b"k", value=b"second member")
        assert (await send(packed + b"garbage", "gzip"))[0] == 13
        assert (await send(gzip.compress(bytes(1_500_000)) * 2, "gzip"))[0] == 8
        assert (await send(gzip.compress(b"") * 257, "gzip"))[0] == 8
        assert (await send(b"abc", "gzip"))[0] == 13
        assert (await send(gzip.compress(bytes(10_000_000)), "gzip"))[0] == 8
        assert await send(packed, "") == (13, "grpc: compressed flag set with identity or empty encoding")
        assert await send(packed, "snappy") == (12, 'grpc: Decompressor is not installed for grpc-encoding "snappy"')


async def test_a_second_message_in_a_unary_call_is_rejected_immediately() -> None:
    async with serving(FakeMember()) as server:
        client = await server.client()
        one = m.PutRequest(key=b"k")
        for last in (framed(one), framed(one)[:7]):
            stream_id = await client.start(PUT, one)
            client.h2.send_data(stream_id, last)
            await client.flush()
            with trio.fail_after(5):
                await client.until(lambda: client.answers[stream_id].has_ended)  # noqa: B023 - awaited in this iteration
            assert client.answers[stream_id].status == (13, "a unary call requires exactly one request message, got 2")


async def test_partially_received_requests_on_one_connection_share_a_buffer_size_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("trioetcd.frontend.grpc.message_method._PARTIAL_BYTES_MAX", 10_000)
    async with serving(FakeMember()) as server:
        client = await server.client()

        async def begin(size: int, data: bytes) -> Answer:
            stream_id = await client.start(PUT)
            client.h2.send_data(stream_id, b"\0" + size.to_bytes(4) + data)
            await client.flush()
            for _ in range(20):
                await trio.lowlevel.checkpoint()
            return client.answers[stream_id]

        assert (await begin(1 << 30, bytes(9_000))).status[0] == 8  # a rejected request must not enlarge the budget
        assert not (await begin(9_000, bytes(8_999))).has_ended
        assert not (await begin(900, bytes(900))).has_ended  # a complete message without END_STREAM
        assert (await begin(900, bytes(899))).status == (8, "incomplete requests exceed 10000 bytes")


async def test_a_malformed_grpc_timeout_is_rejected_without_calling_the_service() -> None:
    member = FakeMember()
    async with serving(member) as server:
        client = await server.client()
        for value in ("soon", "1", "123456789S", "-1S", "5x"):
            answer = await client.call(PUT, m.PutRequest(key=b"k"), grpc_timeout=value)
            assert answer.status == (13, f"malformed grpc-timeout: '{value}'")
        assert not member.services.kv.calls
        assert (await client.call(PUT, m.PutRequest(key=b"k"), grpc_timeout="5S")).status == (0, "")


async def test_a_call_fails_with_deadline_exceeded_when_its_timeout_expires(autojump_clock: object) -> None:
    member = FakeMember()
    member.services.kv.ranging = trio.sleep_forever
    async with serving(member) as server:
        client = await server.client()
        start = trio.current_time()
        answer = await client.call(RANGE, m.RangeRequest(key=b"k"), grpc_timeout="1500m")
        assert answer.status == (4, "context deadline exceeded")
        assert trio.current_time() - start == pytest.approx(1.5)


async def test_a_stream_reset_or_disconnect_cancels_the_call(tcp: bool) -> None:
    member = FakeMember()
    started, ended = trio.Event(), trio.Event()

    async def wait() -> None:
        started.set()
        try:
            await trio.sleep_forever()
        finally:
            ended.set()

    member.services.kv.ranging = wait
    async with serving(member, tcp=tcp) as server:
        client = await server.client()
        stream_id = await client.start(RANGE, m.RangeRequest(key=b"k"), end=True)
        await started.wait()
        client.h2.reset_stream(stream_id, 8)
        await client.flush()
        await ended.wait()
        assert (await client.call(PUT, m.PutRequest(key=b"k"))).status == (0, "")
        started, ended = trio.Event(), trio.Event()
        await client.start(RANGE, m.RangeRequest(key=b"k"), end=True)
        await started.wait()
        await client.stream.aclose()
        await ended.wait()


async def test_an_rpc_not_supported_for_learners_fails_with_failed_precondition(tcp: bool) -> None:
    async def refuse() -> None:
        raise ApiError.of(ErrorKind.NOT_SUPPORTED_FOR_LEARNER)

    member = FakeMember()
    member.services.kv.ranging = refuse
    async with serving(member, tcp=tcp) as server:
        answer = await (await server.client()).call(RANGE, m.RangeRequest(key=b"k"))
        assert answer.status == (9, "etcdserver: rpc not supported for learner")


async def test_http1_is_served_on_the_same_port(tcp: bool) -> None:
    async with serving(FakeMember(), tcp=tcp) as server:
        stream = await server.dial()  # type: ignore[misc] # an async function
        await stream.send_all(b"GE")
        await stream.send_all(b"T /version HTTP/1.1\r\nHost: x\r\n\r\n")
        assert b"200 OK" in await stream.receive_some(65_536)
        await stream.aclose()


async def test_other_clients_are_served_while_a_large_message_is_decoded() -> None:
    answers: list[tuple[str, int]] = []
    member = FakeMember()

    async def ask(client: GrpcClient, path: str, message: object) -> None:
        fields = {"content-type": "application/grpc", "te": "trailers"}
        answers.append((path, (await client.exchange("POST", path, framed(message), **fields)).status[0]))

    async with serving(member) as server, trio.open_nursery() as nursery:
        small = await server.client()
        await ask(small, PUT, m.PutRequest(key=b"k"))
        for end in (b"", b"\x0a"):
            nursery.start_soon(ask, await server.client(), RANGE, b"\x0a\x01k" * 20_000 + end)
        for _ in range(3):
            await ask(small, PUT, m.PutRequest(key=b"k"))
    assert answers[:4] == [(PUT, 0)] * 4
    assert sorted(answers[4:]) == [(RANGE, 0), (RANGE, 13)]
    assert member.services.kv.calls[-1][0] == m.RangeRequest(key=b"k")


async def test_a_put_with_a_large_value_is_decoded_without_yielding_to_the_event_loop() -> None:
    data = proto_codec.encode(m.PutRequest(key=b"k", value=bytes(1 << 20), lease=7))
    with pytest.raises(StopIteration) as end:
        next(proto_codec.decode_in_slices(m.PutRequest, data))
    assert end.value.value == m.PutRequest(key=b"k", value=bytes(1 << 20), lease=7)


async def test_a_put_with_an_expired_deadline_is_not_executed() -> None:
    member = FakeMember()
    started = []
    member.services.kv.begin_put = lambda request, *_: started.append(request)
    member.services.kv.finish_put = lambda *_: m.PutResponse()
    async with serving(member) as server:
        client = await server.client()
        for timeout in ("0n", "0n", "0S", "1n"):  # the first request precedes the header cache
            answer = await client.call(PUT, m.PutRequest(key=b"k"), grpc_timeout=timeout)
            assert answer.status == (4, "context deadline exceeded")
    assert not started


async def test_headers_over_the_size_limit_reset_the_stream_but_keep_the_connection_open() -> None:
    async with serving(FakeMember()) as server:
        client = await server.client()
        padding = {f"x-{number}": "x" * 1000 for number in range(80)}
        for _ in range(2):  # with and without a dynamic HPACK table
            assert (await client.call(PUT, m.PutRequest(key=b"k"), **padding)).reset == 6
            assert (await client.call(PUT, m.PutRequest(key=b"k"))).status == (0, "")


async def test_interleaved_large_requests_are_throttled_by_flow_control_and_all_succeed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("trioetcd.frontend.grpc.message_method._PARTIAL_BYTES_MAX", 32 << 20)
    body = memoryview(framed(m.PutRequest(key=b"k", value=bytes(1 << 20))))
    async with serving(FakeMember()) as server:
        client = await server.client()
        window = client.h2.local_flow_control_window
        unsent = {client.prepare(PUT): body for _ in range(48)}
        while unsent:
            await client.until(lambda: any(map(window, unsent)))
            for stream_id, rest in list(unsent.items()):
                if size := min(len(rest), window(stream_id), 16_384):
                    client.h2.send_data(stream_id, bytes(rest[:size]), end_stream=size == len(rest))
                    del unsent[stream_id]
                    if size < len(rest):
                        unsent[stream_id] = rest[size:]
            await client.flush()
        await client.until(lambda: all(answer.has_ended for answer in client.answers.values()))
        assert {answer.status for answer in client.answers.values()} == {(0, "")}
