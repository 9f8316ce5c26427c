"""A streamed range fits into a default gRPC client's messages, whether it comes from a member or from the proxy."""

import pytest
from trio.testing import MockClock

from tests.tools.proxy.rig import proxied, raw_client
from trioetcd.api import messages as m
from trioetcd.api.proto_codec import encoded_size
from trioetcd.testing.cluster import MemoryCluster

DEFAULT_MESSAGE_BYTES_MAX = 4 << 20
METHOD = {"grpc_path": "/etcdserverpb.KV/RangeStream", "response": m.RangeStreamResponse, "is_streamed": True}


async def parts_of(client, request):
    async with client.stream(request, **METHOD) as stream:
        parts = []
        while (message := await stream.receive()) is not None:
            assert encoded_size(message) < DEFAULT_MESSAGE_BYTES_MAX
            parts.append(message.range_response)
        return parts


@pytest.mark.parametrize("options", [{}, {"limit": 4}, {"limit": 1}, {"count_only": True}, {"key": b"z"}], ids=str)
async def test_the_final_range_stream_message_contains_the_header_and_the_last_key(autojump_clock: MockClock, options):
    async with MemoryCluster(1) as cluster, proxied(cluster) as proxy:
        for number in range(6):
            await cluster.client.put(f"k{number}", bytes(1_000_000))
        request = m.RangeRequest(**{"key": b"k", "range_end": b"\0"} | options)
        whole = await proxy.call(request)
        async with raw_client(await cluster.network.host("client").dial(cluster.members[0].client_url)) as member:
            for client in (proxy, member):
                *others, last = await parts_of(client, request)
                assert all(part.kvs and part == m.RangeResponse(kvs=part.kvs) for part in others)
                assert last.kvs or not others
                kvs = [kv for part in (*others, last) for kv in part.kvs]
                assert m.RangeResponse(last.header, kvs, last.more, last.count) == whole
