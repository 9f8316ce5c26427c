"""Client authentication: automatic login, token renewal, and locks with a user's permissions."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from tests.node.auth.auth_calls import set_up
from trioetcd import client as etcd
from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.client.errors import error_of_reason
from trioetcd.config.auth import JwtTokens
from trioetcd.testing.cluster import MemoryCluster

TOKEN_SECONDS = 20


@asynccontextmanager
async def guarded_cluster(**options: Any) -> AsyncIterator[MemoryCluster]:
    """Run three members with auth enabled. Alice can read and write the range from `a` to `b`."""
    async with MemoryCluster(3, auth_token_ttl_seconds=TOKEN_SECONDS, bcrypt_cost=4, **options) as cluster:
        await set_up(cluster.members[0])
        yield cluster


@asynccontextmanager
async def alice(cluster: MemoryCluster, password: str = "apw", *, name: str = "alice") -> AsyncIterator[etcd.Client]:
    async def open_stream(endpoint: etcd.Endpoint) -> trio.abc.Stream:
        return await cluster.network.host("client").dial(endpoint.url)

    urls = [member.client_url for member in cluster.members]
    async with etcd.connect(urls, credentials=(name, password), open_stream=open_stream) as client:
        yield client


async def test_the_client_logs_in_again_when_its_auth_token_becomes_invalid(autojump_clock: MockClock) -> None:
    async with guarded_cluster() as cluster, alice(cluster) as client:
        await client.put("a/1", "1")
        with pytest.raises(etcd.PermissionDenied):
            await client.put("elsewhere", "1")
        await trio.sleep(3 * TOKEN_SECONDS)
        assert (await client.get("a/1")).count == 1
        leader = await cluster.wait_leader()
        await leader.kill()  # each member keeps its tokens in memory
        await leader.start()
        await cluster.wait_leader()
        assert (await client.get("a/1")).count == 1
        with pytest.raises(etcd.AuthFailed):
            async with alice(cluster, password="wrong") as stranger:
                await stranger.get("a/1")


async def test_a_snapshot_request_logs_in_again_when_the_auth_token_has_expired(autojump_clock: MockClock) -> None:
    async with guarded_cluster() as cluster, alice(cluster, "rpw", name="root") as root:
        await root.put("k", "v")
        await trio.sleep(3 * TOKEN_SECONDS)
        async with root.snapshot() as pieces:
            assert [piece async for piece in pieces]
        async with alice(cluster) as client, client.snapshot() as pieces:
            with pytest.raises(etcd.PermissionDenied):
                await anext(pieces)


async def test_a_watch_logs_in_again_when_the_auth_token_has_expired(autojump_clock: MockClock) -> None:
    async with guarded_cluster() as cluster, alice(cluster) as client:
        await client.put("a/1", "1")
        await trio.sleep(3 * TOKEN_SECONDS)
        with trio.fail_after(10):
            async with client.watch("a/", prefix=True, start_revision=1) as watch:
                event = await anext(watch)
        assert event.kv is not None
        assert event.kv.value == b"1"


async def test_a_watch_logs_in_again_when_the_jwt_has_an_old_auth_revision(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    (tmp_path / "key").write_bytes(b"k" * 32)
    signed = JwtTokens("HS256", tmp_path / "key", None, 300.0)
    async with guarded_cluster(auth_token=signed) as cluster, alice(cluster) as client, alice(cluster) as other:
        await client.put("a/1", "1")
        await other.put("a/2", "2")
        async with client.watch("a/", prefix=True) as watch:
            async with alice(cluster, "rpw", name="root") as root:
                await root.call(m.AuthRoleAddRequest(name="another"))
            async with other.watch("a/", prefix=True) as second:
                await client.put("a/3", "3")
                for one in (watch, second):
                    event = await anext(one)
                    assert event.kv is not None
                    assert event.kv.value == b"3"


async def test_acquiring_a_lock_requires_permission_on_the_key_prefix_of_the_lock(autojump_clock: MockClock) -> None:
    async with guarded_cluster() as cluster, alice(cluster) as client:
        async with client.lock("a/lock", ttl=5) as lock:
            await trio.sleep(2 * TOKEN_SECONDS)
            written = await client.txn(compare=[lock.guard], success=[etcd.put_op("a/done", "1")])
            assert written.succeeded
        with pytest.raises(etcd.PermissionDenied):
            async with client.lock("elsewhere"):
                raise AssertionError("the lock was acquired without permission")
        assert (await client.get("a/lock/", prefix=True)).kvs == []


async def test_the_lock_and_election_rpcs_reject_callers_without_permission(autojump_clock: MockClock) -> None:
    async with guarded_cluster() as cluster, alice(cluster) as client:
        for name in (b"a/l", b"l"):
            with pytest.raises(etcd.EtcdError, match="user name is empty"):
                await cluster.client.call(m.LockRequest(name=name))
        assert len(cluster.members[0].parts.machine.leases) == 0, "a rejected Lock request must not leak a lease"
        with pytest.raises(etcd.EtcdError, match="permission denied"):
            await client.call(m.LockRequest(name=b"l"))
        held = await client.call(m.LockRequest(name=b"a/l"))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.call, m.LockRequest(name=b"a/l"))
            await trio.sleep(1)
            assert (await client.get("a/l/", prefix=True)).count == 2
            await client.call(m.UnlockRequest(key=held.key))
        with pytest.raises(etcd.EtcdError, match="permission denied"):
            await client.call(m.LeaderRequest(name=b"e"))
        won = await client.call(m.CampaignRequest(name=b"a/e", value=b"v"))
        assert (await client.call(m.LeaderRequest(name=b"a/e"))).kv.key == won.leader.key


async def test_adding_a_user_without_a_name_is_not_taken_for_a_stale_token(autojump_clock: MockClock) -> None:
    async with guarded_cluster() as cluster, alice(cluster, "rpw", name="root") as root:
        with trio.fail_after(1), pytest.raises(etcd.EtcdError, match="user name is empty"):
            await root.call(m.AuthUserAddRequest(name="", password="secret"))


async def test_a_watch_logs_in_again_if_its_expired_token_is_reported_as_a_denial(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    denial = error_of_reason(ErrorKind.PERMISSION_DENIED.message)
    monkeypatch.setattr("trioetcd.client.operations.watch.error_of_reason", lambda _: denial)  # as in etcd 3.5.1
    async with MemoryCluster(1, auth_token_ttl_seconds=2, bcrypt_cost=4) as cluster, alice(cluster) as client:
        await set_up(cluster.members[0])
        await client.put("a", "1")
        await trio.sleep(6)
        async with client.watch("a", start_revision=1) as watch:
            assert (await anext(watch)).value == b"1"
        with pytest.raises(etcd.PermissionDenied):  # the first key is readable, but not the whole range
            async with client.watch("a", range_end="z"):
                pass
