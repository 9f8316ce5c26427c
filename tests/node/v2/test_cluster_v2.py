"""The v2 API on clusters: replication, expiry, watches across snapshots and shutdowns, and unavailable members."""

import json
from base64 import b64encode
from contextlib import ExitStack
from typing import Any
from unittest.mock import patch

import bcrypt
import trio
from trio.testing import MockClock

from tests.node.v2.v2_calls import ask, connected
from tests.tools.standby.rig import enable_auth
from trioetcd.log import null_logger
from trioetcd.node.v2.auth import V2Auth, V2Caller
from trioetcd.node.v2.keys import V2Keys
from trioetcd.storage.v2.request import V2Request
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember


async def wait_event(cluster: MemoryCluster, member: MemoryMember, path: str, found: list[Any]) -> None:
    """Wait for a change, and record the event, or None if the watch closes without one."""
    async with connected(cluster, member) as connection:
        body = (await connection.request("GET", f"/v2/keys/{path}?wait=true")).body
        found.append(json.loads(body) if body else None)


async def test_all_members_have_the_same_v2_keys_after_a_restart(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, enable_v2=True) as cluster:
        for number, member in enumerate(cluster.members * 3):
            answer = await ask(cluster, member, "PUT", f"keys/d/{number}", "value=x&ttl=1000")
            assert answer["node"]["modifiedIndex"] == 4 + number
        await cluster.wait_converged()
        for member in cluster.members:
            await member.kill()
        await cluster.start_all()
        await cluster.wait_converged()
        trees = [await ask(cluster, member, "GET", "keys/?recursive=true&sorted=true") for member in cluster.members]
        assert trees[0] == trees[1] == trees[2]
        assert len(trees[0]["node"]["nodes"][0]["nodes"]) == 9
        leader = await cluster.wait_leader()
        for member in cluster.members:
            own = await ask(cluster, member, "GET", "stats/self")
            assert own["leaderInfo"]["leader"] == f"{leader.id:x}"
            assert (own["sendAppendRequestCnt"] > 0) == (member is leader)
        followers = (await ask(cluster, leader, "GET", "stats/leader"))["followers"]
        assert set(followers) == {f"{member.id:x}" for member in cluster.members if member is not leader}


async def test_keys_expire_after_their_ttl(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, enable_v2=True) as cluster, trio.open_nursery() as nursery:
        first, *_, last = cluster.members
        await ask(cluster, first, "PUT", "keys/t", "value=x&ttl=5")
        start = trio.current_time()
        found: list[Any] = []
        nursery.start_soon(wait_event, cluster, last, "t", found)
        await trio.sleep(4.9)
        assert (await ask(cluster, last, "GET", "keys/t"))["node"]["ttl"] == 1
        await cluster.wait_for(lambda: found or None, "the event")
        assert trio.current_time() - start < 5.7
        assert (found[0]["action"], found[0]["prevNode"]["value"]) == ("expire", "x")
        await cluster.wait_converged()


async def test_installing_a_snapshot_closes_pending_v2_watches(autojump_clock: MockClock) -> None:
    """The member does not know which events the watchers missed."""
    settings: dict[str, Any] = {"snapshot_count": 5, "snapshot_catchup_entries": 2, "enable_v2": True}
    async with MemoryCluster(3, **settings) as cluster, trio.open_nursery() as nursery:
        leader = await cluster.wait_leader()
        behind = cluster.others(leader)[0]
        await ask(cluster, leader, "PUT", "keys/a", "value=1")
        await cluster.wait_converged()
        found: list[Any] = []
        nursery.start_soon(wait_event, cluster, behind, "a", found)
        await trio.sleep(0.1)
        cluster.isolate(behind)
        for number in range(20):
            await ask(cluster, leader, "PUT", "keys/a", f"value={number}")
        for member in cluster.members:
            cluster.network.drop_connections(member.name, behind.name)
        cluster.heal()
        await cluster.wait_converged()
        await trio.sleep(0.1)
        assert found == [None]
        assert (await ask(cluster, behind, "GET", "keys/a"))["node"]["value"] == "19"


async def test_pending_v2_watches_do_not_delay_shutdown(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, enable_v2=True) as cluster:
        (member,) = cluster.members
        async with (
            connected(cluster, member) as connection,
            connection.stream("GET", "/v2/keys/a?wait=true", body=b"") as exchange,
        ):
            assert (await exchange.receive_head())[0] == 200
            start = trio.current_time()
            await member.stop()
            assert trio.current_time() - start < 1


async def test_a_v2_request_without_the_flag_gets_a_404_that_names_it(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster, connected(cluster, cluster.members[0]) as connection:
        for path in ("", "/", "/keys", "/keys/a", "/members", "/stats/self", "/auth/enable", "/machines"):
            for method in ("GET", "PUT"):
                response = await connection.request(method, f"/v2{path}")
                assert response.status == 404
                assert response.body == b"404 page not found: start this member with --enable-v2\n"


async def test_v2_writes_need_only_a_quorum(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(3, enable_v2=True, start=False) as cluster:
        first, second, _ = cluster.members
        async with trio.open_nursery() as nursery:
            nursery.start_soon(first.start)
            nursery.start_soon(second.start)
        assert (await ask(cluster, first, "PUT", "keys/a", "value=1"))["action"] == "set"


async def test_many_v2_watchers_of_one_key_all_receive_the_event(autojump_clock: MockClock) -> None:
    count = 200
    async with MemoryCluster(1, enable_v2=True) as cluster, trio.open_nursery() as nursery:
        (member,) = cluster.members
        found: list[Any] = []
        for _ in range(count):
            nursery.start_soon(wait_event, cluster, member, "a", found)
        await trio.sleep(1)
        assert (await ask(cluster, member, "GET", "stats/store"))["watchers"] == count
        await ask(cluster, member, "PUT", "keys/a", "value=1")
        await trio.sleep(1)
        assert [event["node"]["value"] for event in found] == ["1"] * count


async def test_a_v2_watcher_waits_for_each_other_watcher_only_once(autojump_clock: MockClock) -> None:
    """A wake-up per event would queue up without bound while a key with many streams changes continuously."""
    async with MemoryCluster(1, enable_v2=True) as cluster, trio.open_nursery() as nursery:
        keys = _keys_of(cluster.members[0])
        with ExitStack() as stack:
            *_, quiet = (
                stack.enter_context(keys.watching(path, recursive=False, stream=True, since=0))
                for path in [b"/1/busy"] * 100 + [b"/1/quiet"]
            )
            await ask(cluster, cluster.members[0], "PUT", "keys/other", "value=1")
            nursery.start_soon(quiet.next_event)
            for path in [b"/1/busy"] * 50 + [b"/1/quiet"]:
                await keys.change(V2Request(method="PUT", path=path))
            await nursery.start(keys.run)
            for _ in range(20):
                await trio.lowlevel.checkpoint()
            assert len(nursery.child_tasks) == 1, "the quiet key's watcher is still waiting"
        nursery.cancel_scope.cancel()


async def test_a_client_certificate_identifies_a_v2_user(autojump_clock: MockClock) -> None:
    """Over HTTP/1.1, the certificate identifies a user only for the v2 API."""
    async with MemoryCluster(1, enable_v2=True, bcrypt_cost=4) as cluster:
        (member,) = cluster.members
        for name, roles in (("root", []), ("ann", ["reader"])):
            user = {"user": name, "password": "p", "roles": roles}
            await ask(cluster, member, "PUT", f"auth/users/{name}", json.dumps(user))
        reader = {"role": "reader", "permissions": {"kv": {"read": ["/open"], "write": []}}}
        await ask(cluster, member, "PUT", "auth/roles/reader", json.dumps(reader))
        auth = V2Auth(keys=_keys_of(member), passwords=member.parts.passwords, log=null_logger())
        await auth.enable()
        await auth.delete_role("guest")
        ann, root, nobody = V2Caller(certificate_user="ann"), V2Caller(certificate_user="root"), V2Caller()
        access = {"writes": False, "recursive": False}
        assert [await auth.may_access(one, b"/open", **access) for one in (ann, root, nobody)] == [True, True, False]
        assert [await auth.may_access(one, b"/x", **access) for one in (ann, root, nobody)] == [False, True, False]
        assert [await auth.is_root(one) for one in (ann, root, nobody)] == [False, True, False]
        assert not await auth.is_root(V2Caller(b"Basic x", certificate_user="root")), (
            "an invalid Authorization header must deny root access even with a client certificate for root"
        )


async def test_authentication_runs_bcrypt_even_for_an_unknown_user(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, enable_v2=True, bcrypt_cost=4) as cluster:
        (member,) = cluster.members
        await ask(cluster, member, "PUT", "auth/users/root", json.dumps({"user": "root", "password": "p"}))
        auth = V2Auth(keys=_keys_of(member), passwords=member.parts.passwords, log=null_logger())
        await auth.enable()
        with patch.object(bcrypt, "hashpw", wraps=bcrypt.hashpw) as hashpw:
            assert not await auth.is_root(V2Caller(b"Basic " + b64encode(b"nobody:p")))
        assert hashpw.call_count == 1


def _keys_of(member: MemoryMember) -> V2Keys:
    parts = member.parts
    return V2Keys(
        machine=parts.machine,
        proposals=parts.proposals,
        reads=parts.reads,
        quota=parts.quota,
        wall_seconds=lambda: 1.0,
    )


async def test_changing_the_membership_is_unauthorized_while_v3_requires_a_login(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, enable_v2=True, bcrypt_cost=4) as cluster:
        await enable_auth(cluster.client)
        (member,) = cluster.members
        assert await ask(cluster, member, "DELETE", f"members/{member.id:x}") == {"message": "Insufficient credentials"}
