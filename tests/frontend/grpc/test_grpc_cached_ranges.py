"""Responses that wait for flow control share the cache's pairs, and still count as unread."""

import tracemalloc
from dataclasses import replace

import pytest
import trio
import trio.testing

from tests.frontend.fakes import FakeMember
from tests.frontend.grpc.rig import framed, serving
from trioetcd.api import messages as m
from trioetcd.api.proto_codec import encode

RANGE = "/etcdserverpb.KV/Range"


def list_of(count: int, value_bytes: int) -> m.RangeResponse:
    kvs = [m.KeyValue(b"k%d" % number, value=bytes(value_bytes)) for number in range(count)]
    return m.RangeResponse(m.ResponseHeader(revision=7), kvs, more=True, count=count + 1)


def member_with_cached(response: m.RangeResponse) -> FakeMember:
    member, cached = FakeMember(), [encode(m.RangeResponse(kvs=[kv])) for kv in response.kvs]

    async def find(request: m.RangeRequest, context: object) -> m.RangeResponse:
        await trio.lowlevel.checkpoint()
        return replace(response, kvs=[*cached])

    member.services.kv.range = find
    return member


@pytest.mark.parametrize(("count", "value_bytes"), [(900, 1_000), (1, 900_000)])
async def test_waiting_responses_do_not_copy_cached_pairs(count: int, value_bytes: int) -> None:
    async with serving(member_with_cached(list_of(count, value_bytes)), tcp=False) as server:
        client = await server.client(takes_data=False)
        calls = [client.prepare(RANGE, m.RangeRequest(b"k"), end=True) for _ in range(20)]
        tracemalloc.start()
        try:
            await client.flush()
            await client.until(lambda: all(client.answers[call].headers for call in calls))
            held_bytes, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert held_bytes < 3 * count * value_bytes


async def test_waiting_responses_arrive_intact(tcp: bool) -> None:
    response = list_of(150, 1_000)
    async with serving(member_with_cached(response), tcp=tcp) as server:
        client = await server.client()
        answers = [client.answers[await client.start(RANGE, m.RangeRequest(b"k"), end=True)] for _ in range(3)]
        await client.until(lambda: all(answer.has_ended for answer in answers))
        assert {(bytes(answer.data), answer.status) for answer in answers} == {(framed(response), (0, ""))}


async def test_shared_pairs_count_as_unread_until_their_call_is_canceled(monkeypatch: pytest.MonkeyPatch) -> None:
    """The cache may evict them at any time, and they then belong to the response alone."""
    monkeypatch.setattr("trioetcd.frontend.grpc.backpressure.UNREAD_BYTES_MAX", 50_000)
    async with serving(member_with_cached(list_of(150, 1_000)), tcp=False) as server:
        client = await server.client(takes_data=False)
        first = await client.start(RANGE, m.RangeRequest(b"k"), end=True)
        await client.until(lambda: client.answers[first].data)
        second = client.answers[await client.start(RANGE, m.RangeRequest(b"k"), end=True)]
        await trio.testing.wait_all_tasks_blocked()
        assert not second.headers
        client.h2.reset_stream(first)
        await client.flush()
        await client.until(lambda: second.headers)
