"""Updating the TTL of a v2 directory. The expected responses are those of etcd 3.4.23."""

from typing import Any

import pytest
import trio
from trio.testing import MockClock

from tests.node.v2.v2_calls import ask
from trioetcd.testing.cluster import MemoryCluster

REFRESH = "ttl=300&refresh=true&prevExist=true"


def without_expiration(node: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in node.items() if name != "expiration"}


@pytest.mark.parametrize(
    ("form", "ttl", "first_event"),
    [
        (REFRESH, {"ttl": 300}, "set"),
        ("ttl=300&dir=true&prevExist=true", {"ttl": 300}, "update"),
        ("dir=true&prevExist=true", {}, "update"),
    ],
)
async def test_a_directory_outlives_its_first_ttl_after_an_update(
    autojump_clock: MockClock, form: str, ttl: dict[str, int], first_event: str
) -> None:
    async with MemoryCluster(3, enable_v2=True) as cluster:
        first, second, _ = cluster.members
        await ask(cluster, first, "PUT", "keys/d", "dir=true&ttl=5")
        answer = await ask(cluster, second, "PUT", "keys/d", form)
        directory = {"key": "/d", "dir": True, "modifiedIndex": 4, "createdIndex": 4}
        assert answer.get("action") == "update", answer
        assert without_expiration(answer["node"]) == {**directory, **ttl, "modifiedIndex": 5}
        assert without_expiration(answer["prevNode"]) == {**directory, "ttl": 5}
        assert (await ask(cluster, second, "GET", "stats/store"))["updateFail"] == 0
        await ask(cluster, first, "PUT", "keys/d/k", "value=v")
        event = await ask(cluster, first, "GET", "keys/d?wait=true&recursive=true&waitIndex=5")
        assert event["action"] == first_event, "watchers see an update, but not a refresh"
        await trio.sleep(6)
        await cluster.wait_converged()
        for member in cluster.members:
            node = (await ask(cluster, member, "GET", "keys/d"))["node"]
            assert (node["modifiedIndex"], "ttl" in node, len(node["nodes"])) == (4, bool(ttl), 1)


async def test_a_directory_expires_at_the_ttl_of_its_last_update(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, enable_v2=True) as cluster:
        (member,) = cluster.members
        await ask(cluster, member, "PUT", "keys/d/k", "value=v")
        for ttl in (1, 3):
            await ask(cluster, member, "PUT", "keys/d", f"ttl={ttl}&refresh=true&prevExist=true")
        await trio.sleep(2.9)
        assert (await ask(cluster, member, "GET", "keys/d/k"))["node"]["value"] == "v"
        await trio.sleep(0.7)
        assert (await ask(cluster, member, "GET", "keys/d/k"))["errorCode"] == 100


async def test_a_member_updates_a_directory_that_it_has_not_applied_yet(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, enable_v2=True) as cluster:
        leader = await cluster.wait_leader()
        behind = cluster.others(leader)[0]
        await ask(cluster, leader, "PUT", "keys/other", "value=v")
        await cluster.wait_converged()
        cluster.network.partition(leader.name, behind.name, one_way=True)
        await ask(cluster, leader, "PUT", "keys/d", "dir=true&ttl=5")
        assert (await ask(cluster, behind, "GET", "keys/d"))["errorCode"] == 100

        async def heal_later() -> None:
            await trio.sleep(0.2)
            cluster.heal()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(heal_later)
            answer = await ask(cluster, behind, "PUT", "keys/d", REFRESH)
        assert answer.get("action") == "update", answer
