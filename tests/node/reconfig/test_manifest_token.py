"""The Kubernetes manifest's token separates new clusters, and does not disturb those that an earlier one created."""

from dataclasses import replace

import pytest
import trio

from tests.harness.mistakes import try_start
from tests.node.remedies import assert_is_voter, write_witness
from tests.process.container_files import manifests
from trioetcd.testing.cluster import MemoryCluster


def token_in(namespace):
    (container,) = manifests()["StatefulSet trioetcd"]["spec"]["template"]["spec"]["containers"]
    (token,) = (one.partition("=")[2] for one in container["args"] if one.startswith("--initial-cluster-token="))
    (name,) = (one["name"] for one in container["env"] if "metadata.namespace" in str(one))
    return token.replace(f"$({name})", namespace)


async def cluster_id_of(cluster):
    return (await cluster.client.member_list()).header.cluster_id


async def test_clusters_in_different_namespaces_share_no_id(autojump_clock):
    ids = set()
    for namespace in ("production", "staging"):
        async with MemoryCluster(3, initial_cluster_token=token_in(namespace)) as cluster:
            ids |= {await cluster_id_of(cluster), *(one.id for one in cluster.members)}
    assert len(ids) == 8


@pytest.mark.parametrize("boots_first", [False, True])
async def test_an_existing_cluster_keeps_its_id_and_replaces_a_lost_volume(autojump_clock, boots_first):
    async def restart_like_a_kubelet(member):
        while True:
            await try_start(member)
            await member.wait_ended()
            await trio.sleep(1)

    async with MemoryCluster(3, auto_replace=True) as cluster, trio.open_nursery() as nursery:
        await write_witness(cluster)
        cluster_id = await cluster_id_of(cluster)
        for member in cluster.members:
            await member.stop()
            member.config = replace(member.config, initial_cluster_token=token_in("production"))
            await member.start()
            await assert_is_voter(cluster, member)
        former = member.id
        for one in cluster.members if boots_first else [member]:
            await one.kill()
        member.wipe()
        nursery.start_soon(restart_like_a_kubelet, member)
        await trio.sleep(10)
        await cluster.start_all()
        await trio.sleep(60)
        await assert_is_voter(cluster, member)
        assert (await cluster_id_of(cluster), member.parts.machine.members.is_removed(former)) == (cluster_id, True)
        nursery.cancel_scope.cancel()
