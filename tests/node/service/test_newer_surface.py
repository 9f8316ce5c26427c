"""Features added after etcd 3.5: streamed ranges, and Status fields that only gRPC clients receive."""

from contextlib import aclosing
from typing import Any

import pytest
from trio.testing import MockClock

from tests.node.auth.auth_calls import ask
from trioetcd.api import json_codec, proto_codec
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code
from trioetcd.api.services import RPCS
from trioetcd.config.version import SERVER_VERSION
from trioetcd.node.calls import ANYONE
from trioetcd.scheduling.slicing import SliceSize
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

RANGE_STREAM = next(rpc for rpc in RPCS if rpc.name == "RangeStream")


async def parts_of(member: MemoryMember, request: m.RangeRequest) -> list[m.RangeResponse]:
    method: Any = member.services.method(RANGE_STREAM)
    async with aclosing(method(request, ANYONE)) as answers:
        return [answer.range_response async for answer in answers]


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"limit": 7},
        {"limit": 2},
        {"limit": 20},
        {"keys_only": True},
        {"count_only": True},
        {"revision": 12},
        {"sort_order": m.SortOrder.ASCEND},
        {"sort_target": m.SortTarget.VALUE},
    ],
)
async def test_merged_range_stream_messages_equal_the_unary_range_response(
    autojump_clock: MockClock, options: dict[str, Any]
) -> None:
    async with MemoryCluster(1, slice_size=SliceSize(keys=4, records=3)) as cluster:
        member = cluster.members[0]
        for number in range(20):
            await ask(member, m.PutRequest(key=b"k%02d" % number, value=b"v%d" % (99 - number)))
        request = m.RangeRequest(key=b"k", range_end=b"l", **options)
        whole = await ask(member, request)
        *first, last = await parts_of(member, request)
        assert all(part.kvs and part == m.RangeResponse(kvs=part.kvs) for part in first)
        assert last.kvs or not first  # Kubernetes stops reading at the last key
        assert len(first) >= len(whole.kvs) // 3 - 1
        merged = b"".join(proto_codec.encode(part) for part in (*first, last))
        expected = m.RangeResponse(whole.header, list(whole.kvs), whole.more, whole.count)
        assert proto_codec.decode(m.RangeResponse, merged) == expected


async def test_range_streams_reject_sorting_and_filters(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        member = cluster.members[0]
        for options, text in (
            ({"sort_order": m.SortOrder.DESCEND}, "custom sort orders"),
            ({"sort_order": m.SortOrder.ASCEND, "sort_target": m.SortTarget.MOD}, "custom sort orders"),
            ({"min_mod_revision": 1}, "revision filters"),
        ):
            with pytest.raises(ApiError, match=text) as caught:
                await parts_of(member, m.RangeRequest(key=b"k", **options))
            assert caught.value.code is Code.UNIMPLEMENTED


async def test_status_includes_the_fields_added_after_etcd_3_5(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        member = cluster.members[0]
        await cluster.wait_for(
            lambda: member.view.version().etcdcluster == "3.7.0", "the member to report the cluster version"
        )
        await ask(member, m.DowngradeRequest(action=m.DowngradeAction.ENABLE, version="3.6"))
        status = await ask(member, m.StatusRequest())
        assert (status.version, status.storageVersion) == (SERVER_VERSION, "3.7.0")
        assert status.dbSizeQuota == member.parts.quota.limit_bytes
        assert status.downgradeInfo == m.DowngradeInfo(enabled=True, targetVersion="3.6.0")
        assert json_codec.decode(m.StatusResponse, json_codec.encode(status)) == status
        hashes = json_codec.encode(await ask(member, m.HashKVRequest()))
        assert b'"hash_revision":"1"' in hashes
