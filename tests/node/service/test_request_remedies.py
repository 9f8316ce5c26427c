"""Follows the advice with which a member rejects a request that is too expensive or has no effect."""

import json
from contextlib import aclosing
from functools import partial
from hashlib import sha256

import pytest
import trio

from tests.node.lagging import always_send_snapshots
from tests.node.space.real_disks import Lines, cluster_on
from tests.node.v2.v2_calls import ask
from tests.storage.applying import txn
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError
from trioetcd.client import EtcdError
from trioetcd.node.calls import CallContext
from trioetcd.node.service import lease
from trioetcd.storage.mvcc import checks
from trioetcd.testing.cluster import MemoryCluster

KEYS = [b"k%02d" % number for number in range(40)]
DONE = m.PutRequest(b"done", b"yes")
COMPARE_ALL = m.Compare(m.CompareResult.EQUAL, m.CompareTarget.VALUE, b"k", range_end=b"l", value=bytes(100))


async def compare_revisions(client, _):
    found = (await client.get("k", prefix=True)).kvs
    compares = (m.Compare(target=m.CompareTarget.MOD, key=one.key, mod_revision=one.mod_revision) for one in found)
    assert (await client.call(txn(DONE, compare=tuple(compares)))).succeeded


async def split(client, request):
    for op in request.success:
        await client.call(m.TxnRequest(success=[op]))


@pytest.mark.parametrize(
    ("limit", "value", "request_", "advice", "follow"),
    [
        ("KEYS_READ_MAX", 30, txn(DONE, compare=(COMPARE_ALL,)), "then compare their revisions", compare_revisions),
        ("COMPARED_BYTES_MAX", 1000, txn(DONE, compare=(COMPARE_ALL,)), "compare the mod revisions", compare_revisions),
        ("KEYS_RETURNED_MAX", 30, txn(m.RangeRequest(b"k", b"l"), DONE), "read them in a separate request", split),
        ("DELETION_WORK_MAX", 100, txn(*[m.DeleteRangeRequest(b"k", b"l")] * 50, DONE), "split it", split),
        (
            "COPIED_BYTES_MAX",
            1000,
            txn(*(m.PutRequest(key, ignore_value=True) for key in KEYS), DONE),
            "split it",
            split,
        ),
    ],
    ids=["keys read", "bytes compared", "keys returned", "deletions", "bytes copied"],
)
async def test_a_transaction_over_a_limit(autojump_clock, monkeypatch, limit, value, request_, advice, follow):
    async with MemoryCluster(1) as cluster:
        await cluster.client.call(txn(*(m.PutRequest(key, bytes(100)) for key in KEYS)))
        monkeypatch.setattr(checks, limit, value)
        with pytest.raises(EtcdError, match=advice):
            await cluster.client.call(request_)
        await follow(cluster.client, request_)
        assert await cluster.client.get_value(DONE.key) == DONE.value


async def test_range_requests_find_the_keys_of_a_large_lease(autojump_clock, monkeypatch):
    monkeypatch.setattr(lease, "KEYS_LISTED_MAX", 10)
    async with MemoryCluster(1) as cluster:
        granted = await cluster.client.lease_grant(60)
        await cluster.client.call(txn(DONE, *(m.PutRequest(key, lease=granted.ID) for key in KEYS)))
        with pytest.raises(EtcdError, match="use range requests, which return each key's lease"):
            await cluster.client.lease_time_to_live(granted.ID, keys=True)
        assert [one.key for one in (await cluster.client.get("", prefix=True)).kvs if one.lease == granted.ID] == KEYS


@pytest.mark.parametrize("kind", ["range", "snapshot"])
async def test_retrying_a_stream_whose_store_was_replaced(autojump_clock, tmp_path, monkeypatch, kind):
    always_send_snapshots(monkeypatch)
    async with cluster_on(tmp_path, 3, Lines(), snapshot_count=5, snapshot_catchup_entries=2) as cluster:
        leader = await cluster.wait_leader()
        member = cluster.others(leader)[0]
        for key in KEYS:
            await leader.client.put(key, bytes(100_000))
        await cluster.wait_converged()

        def open_stream():
            if kind == "range":
                return aclosing(member.services.kv.range_stream(m.RangeRequest(b"k", b"l"), CallContext()))
            return aclosing(member.services.maintenance.snapshot(m.SnapshotRequest(), CallContext()))

        async with open_stream() as stream:
            await anext(stream)
            cluster.isolate(member)
            for _ in range(30):
                await leader.client.call(DONE)
                await trio.sleep(1)
            cluster.heal()
            await cluster.wait_converged()
            with pytest.raises(ApiError, match="during the read; please retry"):
                _ = [part async for part in stream]
        async with open_stream() as stream:
            parts = [part async for part in stream]
        if kind == "range":
            assert [kv.key for part in parts for kv in part.range_response.kvs] == KEYS
        else:
            content = b"".join(part.blob for part in parts)
            assert sha256(content[:-32]).digest() == content[-32:]


async def test_enabling_v2_auth_after_creating_root(autojump_clock):
    async with MemoryCluster(1, enable_v2=True, bcrypt_cost=4) as cluster:
        request = partial(ask, cluster, cluster.members[0])
        assert "No root user available, please create one" in (await request("PUT", "auth/enable"))["message"]
        await request("PUT", "auth/users/root", json.dumps({"user": "root", "password": "p"}))
        await request("PUT", "auth/enable")
        assert await request("GET", "auth/enable") == {"enabled": True}


READ = {"kv": {"read": ["/open"], "write": []}}


@pytest.mark.parametrize(
    ("kind", "created", "change"),
    [
        ("user", {"password": "p"}, {"grant": ["root"]}),
        ("user", {"password": "p", "roles": ["root"]}, {"revoke": ["root"]}),
        ("user", {"password": "p"}, {"password": "q"}),
        ("role", {}, {"grant": READ}),
        ("role", {"permissions": READ}, {"revoke": READ}),
    ],
)
async def test_a_v2_update_that_changes_nothing(autojump_clock, kind, created, change):
    async with MemoryCluster(1, enable_v2=True, bcrypt_cost=4) as cluster:

        async def put(fields):
            return await ask(cluster, cluster.members[0], "PUT", f"auth/{kind}s/a", json.dumps({kind: "a", **fields}))

        await put(created)
        nothing = {"grant": ["x"], "revoke": ["x"]} if kind == "user" else {"revoke": {"kv": {"read": ["/other"]}}}
        await put(nothing)  # as in etcd, the first update counts as a change if it turns a null into an empty list
        assert next(iter(change)) in (await put(nothing))["message"].partition("not updated. Use")[2]
        assert (await put(change))[kind] == "a"


async def test_repeating_a_v2_update_that_lost_a_race(autojump_clock):
    async with MemoryCluster(1, enable_v2=True, disk_seconds=0.01) as cluster:
        responses = {}

        async def put(**fields):
            return await ask(cluster, cluster.members[0], "PUT", "auth/roles/a", json.dumps({"role": "a", **fields}))

        async def grant(key):
            responses[key] = await put(grant={"kv": {"read": [key], "write": []}})

        await put()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(grant, "/a")
            nursery.start_soon(grant, "/b")
        (lost,) = (key for key, response in responses.items() if "try again" in response.get("message", ""))
        await grant(lost)
        assert responses[lost]["permissions"]["kv"]["read"] == ["/a", "/b"]
