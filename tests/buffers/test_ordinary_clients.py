"""Lists, bursts and dense requests in 256 MiB. `python -m tests memory full` sends them to real members."""

import json
import sys
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from tests.frontend.grpc.rig import GrpcClient
from tests.node.space.shortages import charge
from trioetcd.api import large_responses
from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.net.http11 import ClientConnection
from trioetcd.node.environment import ProcessMemory
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

MIB = 1 << 20


@pytest.fixture
def process(monkeypatch):
    process, environment_of = SimpleNamespace(read_used=lambda: None), MemoryMember._environment

    def read_used():
        return process.read_used()

    readers = {"read_memory": lambda: ProcessMemory(256 * MIB, None), "read_used_memory": read_used}
    monkeypatch.setattr(MemoryMember, "_environment", lambda self: replace(environment_of(self), **readers))
    return process


async def fill(cluster, percent):
    for member in cluster.members:
        charge(member.parts.memory_quota, lambda: 128 * MIB * percent // 100)
    await trio.sleep(6)


@pytest.mark.parametrize(("percent", "count", "size"), [(45, 150, 100_000), (60, 50, 100_000), (60, 5, 1_000_000)])
async def test_a_burst_of_puts_is_accepted(autojump_clock, process, percent, count, size):
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        await fill(cluster, percent)
        member.stall_disk()
        async with trio.open_nursery() as nursery:
            for _ in range(count):
                nursery.start_soon(member.client.put, "large", bytes(size))
            await trio.sleep(0.5)
            nursery.start_soon(member.client.put, "small", "v")
            await trio.sleep(0.1)
            member.release_disk()
        assert (await member.client.get("large")).kvs[0].version == count


async def test_stalled_lists_keep_a_share_of_the_buffers_between_them(autojump_clock, process, monkeypatch):
    kept, add = [], large_responses._MeasuredKvs.__init__
    monkeypatch.setattr(large_responses._MeasuredKvs, "__init__", lambda *call: (kept.append(call[0]), add(*call))[1])
    async with MemoryCluster(1) as cluster, trio.open_nursery() as nursery:
        for number in range(30):
            await cluster.client.put(f"k{number}", bytes(500_000))
        await fill(cluster, 0)
        for _ in range(12):
            client = GrpcClient(await cluster.network.dial("client", cluster.members[0].client_url), takes_data=False)
            nursery.start_soon(client.run)
            await client.send(await client.start("/etcdserverpb.KV/Range"), m.RangeRequest(b"k", b"l"), end=True)
        await trio.sleep(1)
        assert len(kept) == 12
        assert sum(len(chunk) for one in kept for _, chunk in one.kept) <= 24 * MIB
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("protocol", ["gRPC", "JSON"])
@pytest.mark.parametrize(("used_mib", "error"), [(100, "too many operations"), (235, "too little free memory")])
async def test_a_dense_request_is_refused_only_if_it_outgrows_the_memory(
    autojump_clock, process, protocol, used_mib, error
):
    async with MemoryCluster(1) as cluster:
        await fill(cluster, 0)
        blocks = sys.getallocatedblocks()
        process.read_used = lambda: used_mib * MIB + 128 * (sys.getallocatedblocks() - blocks)
        if protocol == "gRPC":
            with pytest.raises(EtcdError, match=error):
                await cluster.client.call(m.TxnRequest([m.Compare()] * 60_000))
        else:
            async with await cluster.network.dial("client", cluster.members[0].client_url) as stream:
                body = json.dumps({"compare": [{}] * 60_000}).encode()
                response = await ClientConnection(stream, host="localhost").request("POST", "/v3/kv/txn", (), body)
            assert error in response.body.decode()
