"""The deepest transactions that etcd accepts pass through both protocols and are applied by every member."""

import pytest

from tests.frontend.fakes import FakeMember
from tests.frontend.grpc.rig import serving
from trioetcd.api import json_codec
from trioetcd.api import messages as m
from trioetcd.testing.cluster import MemoryCluster


@pytest.mark.parametrize("protocol", ["grpc", "json", "escaped json", "large json"])
async def test_a_transaction_nested_128_levels_deep_is_applied_by_every_member(
    autojump_clock: object, protocol: str
) -> None:
    value = bytes(100_000 if protocol == "large json" else 1)
    txn = m.TxnRequest(success=[m.RequestOp(request_put=m.PutRequest(b"k", value))])
    for _ in range(127):
        txn = m.TxnRequest(success=[m.RequestOp(request_txn=txn)])
    async with MemoryCluster(3) as cluster, serving(FakeMember((await cluster.wait_leader()).services)) as server:
        client = await server.client()
        if protocol == "grpc":
            [response] = (await client.call("/etcdserverpb.KV/Txn", txn)).messages(m.TxnResponse)
        else:
            body = json_codec.encode(txn)
            if protocol != "json":
                body = body.replace(b'"aw=="', b'"\\u0061w=="')
            response = json_codec.decode(m.TxnResponse, (await client.exchange("POST", "/v3/kv/txn", body)).data)
        assert response.succeeded
        await cluster.wait_for(
            lambda: all(one.parts.machine.store.revision == 2 for one in cluster.members),
            "every member to apply the put",
        )
