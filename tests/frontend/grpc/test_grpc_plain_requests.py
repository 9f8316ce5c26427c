"""Non-gRPC requests get the same responses over HTTP/2 as over HTTP/1.1."""

import json
from functools import partial
from pathlib import Path

import pytest
import trio
from h2.errors import ErrorCodes
from h2.events import InformationalResponseReceived

from tests.frontend.fakes import FakeMember
from tests.frontend.grpc.rig import Answer, GrpcClient, serving


async def test_the_json_gateway_and_version_endpoint_are_served_over_http2(tcp: bool) -> None:
    async with serving(FakeMember(), tcp=tcp) as server:
        client = await server.client()
        answer = await client.exchange("POST", "/v3/kv/put", b'{"key":"aw=="}', content_type="application/json")
        assert answer.headers[":status"] == "200"
        assert answer.headers["content-type"] == "application/json"
        assert "revision" in json.loads(answer.data)["header"]
        large = b'{"key":"aw==","value":"%b"}' % (b"A" * 400_000)  # exceeds the flow-control windows
        assert (await client.exchange("POST", "/v3/kv/put", large)).headers[":status"] == "200"
        answer = await client.exchange("GET", "/version")
        assert json.loads(answer.data)["etcdserver"]
        assert (await client.exchange("GET", "/none")).headers[":status"] == "404"
        assert (await client.exchange("GET", "/a b")).headers[":status"] == "400"


@pytest.mark.parametrize(("host", "status"), [("caf\xe9", "400"), ("a b", "400"), ("\t a ", "200"), ("", "200")])
async def test_a_malformed_host_header_is_rejected_over_http2(host: str, status: str) -> None:
    async with serving(FakeMember()) as server:
        client = await server.client()
        fields = [(":method", "GET"), (":scheme", "http"), (":path", "/version"), ("host", host.encode("latin-1"))]
        client.h2.config.validate_outbound_headers = client.h2.config.normalize_outbound_headers = False
        stream_id = client.h2.get_next_available_stream_id()
        answer = client.answers[stream_id] = Answer()
        client.h2.send_headers(stream_id, fields, end_stream=True)
        await client.flush()
        await client.until(lambda: answer.has_ended)
        assert answer.headers[":status"] == status


def descriptors() -> int:
    return len(list(Path("/dev/fd").iterdir()))


async def test_non_grpc_requests_over_http2_do_not_open_a_file_descriptor_per_stream() -> None:
    async with serving(FakeMember()) as server:
        client = await server.client()
        before = descriptors()
        for _ in range(50):
            client.request("POST", "/v3/kv/put", end=False)
        await client.flush()
        for _ in range(50):
            await trio.lowlevel.checkpoint()
        assert server.listener.status().busy == 1
        assert descriptors() < before + 5


async def test_a_json_watch_over_http2_ends_when_the_listener_stops(tcp: bool) -> None:
    async with serving(FakeMember(), tcp=tcp) as server:
        client = await server.client()
        stream_id = client.request("POST", "/v3/watch", end=False)
        client.h2.send_data(stream_id, b'{"create_request":{"key":"aw=="}}')
        await client.flush()
        answer = client.answers[stream_id]
        await client.until(lambda: b"created" in answer.data)
        server.listener.stop(grace_seconds=60)  # the watch must end without waiting for the grace period
        with trio.fail_after(5):
            await client.until(lambda: answer.has_ended or answer.reset is not None)


@pytest.mark.parametrize(("timeout", "status"), [("1S", "504"), ("0S", "200"), ("000000009S", "200"), ("x", "400")])
async def test_a_json_timeout_means_the_same_over_http2(autojump_clock: object, timeout: str, status: str) -> None:
    member = FakeMember()
    member.services.kv.ranging = partial(trio.sleep, 5)
    async with serving(member) as server:
        client = await server.client()  # its first request goes through the header cache, which extracts the timeout
        answer = await client.exchange("POST", "/v3/kv/range", b'{"key":"aw=="}', grpc_timeout=timeout)
        assert (answer.headers[":status"], answer.headers["content-type"]) == (status, "application/json")


async def test_a_client_that_is_still_uploading_can_read_an_error_before_the_reset(autojump_clock: object) -> None:
    """curl 7.88 discards a response that arrives together with a reset."""
    async with serving(FakeMember()) as server:
        client = await server.client()
        polite, silent = (client.request("POST", "/nope", end=False) for _ in range(2))
        await client.flush()
        await client.until(lambda: client.answers[polite].data and client.answers[silent].data)
        await trio.sleep(0.1)
        assert client.answers[polite].reset is None
        client.h2.end_stream(polite)
        await client.flush()
        await client.until(lambda: client.answers[silent].reset is not None)
        answers = [client.answers[one] for one in (polite, silent)]
        assert [(one.headers[":status"], one.has_ended, one.reset) for one in answers] == [
            ("404", True, None),
            ("404", True, 0),
        ]


@pytest.mark.parametrize(("path", "status"), [("//v3/kv/put", "307"), ("/nope", "404"), ("/v3/kv/put", None)])
async def test_a_body_may_end_early_only_after_a_refusal(autojump_clock: object, path: str, status: str | None) -> None:
    """curl abandons its upload in this way, and would report a reset instead of following the redirect."""
    async with serving(FakeMember()) as server:
        client = await server.client()
        stream_id = client.request("POST", path, end=False, content_length="100")
        client.h2.send_data(stream_id, b'{"key":"aw=="}')
        await client.flush()
        answer = client.answers[stream_id]
        await client.until(lambda: status is None or answer.headers)
        client.h2.end_stream(stream_id)
        await client.flush()
        await client.until(lambda: answer.has_ended or answer.reset is not None)
        assert (answer.headers.get(":status"), answer.reset) == (status, None if status else ErrorCodes.PROTOCOL_ERROR)


def interim_statuses(client: GrpcClient) -> list[str]:
    interim = [event for event in client.events if isinstance(event, InformationalResponseReceived)]
    return [dict(event.headers)[":status"] for event in interim]


@pytest.mark.parametrize("expect", ["100-continue", "100-Continue", "x, 100-continue"])
@pytest.mark.parametrize(
    ("path", "body", "status", "text"),
    [
        ("/v3/kv/put", b'{"key":"aw=="}', "200", b"revision"),
        ("/v3/watch", b'{"create_request":{"key":"aw=="}}', "200", b"created"),
        ("/nope", b"{}", "404", b"not found"),
    ],
)
async def test_a_client_that_expects_100_continue_is_asked_for_its_body(
    autojump_clock, expect, path, body, status, text
):
    async with serving(FakeMember()) as server:
        client = await server.client()
        stream_id = client.request("POST", path, end=False, expect=expect)
        answer = client.answers[stream_id]
        await client.flush()
        with trio.fail_after(1):
            await client.until(lambda: interim_statuses(client) or answer.headers)
        assert interim_statuses(client) == ["100"]
        client.h2.send_data(stream_id, body, end_stream=True)
        await client.flush()
        await client.until(lambda: text in answer.data)
        assert (interim_statuses(client), answer.headers[":status"]) == (["100"], status)


async def test_100_continue_is_not_sent_unasked_or_for_a_request_without_a_body(autojump_clock):
    async with serving(FakeMember()) as server:
        client = await server.client()
        large = b'{"key":"aw==","value":"%b"}' % (b"A" * 400_000)
        assert (await client.exchange("POST", "/v3/kv/put", large)).headers[":status"] == "200"
        assert (await client.exchange("GET", "/version", expect="100-continue")).headers[":status"] == "200"
        assert interim_statuses(client) == []
