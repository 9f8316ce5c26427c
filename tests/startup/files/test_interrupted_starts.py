"""A start that rewrites the directory can lose power at any disk operation, and the next start still succeeds."""

from dataclasses import replace
from itertools import count

import trio

from tests.harness.mistakes import copy_disk, set_disk
from tests.node.remedies import WITNESS, peer_url, write_witness
from trioetcd.api import messages as m
from trioetcd.storage.disk.filesystem import replace_file
from trioetcd.testing.cluster import MemoryCluster


async def start_until(member, number):
    """Start a member, which loses power before disk operation `number` or once it is up. Return its operations."""
    operations = []

    def count_operation(operation):
        operations.append(operation)
        if len(operations) == number:
            member.power_off()

    member.before_operation = count_operation
    await member.start()
    member.before_operation = None
    if member.is_running:
        member.power_off()
    await member.wait_ended()
    return operations


async def test_a_force_is_not_spent_before_its_removals_are_durable(autojump_clock):
    async with MemoryCluster(3) as cluster:
        survivor = cluster.members[0]
        await write_witness(cluster)
        for member in cluster.members:
            await member.kill()
        survivor.config = replace(survivor.config, force_new_cluster=True)
        disk = copy_disk(survivor)
        for number in count(1):
            set_disk(survivor, disk)
            operations = await start_until(survivor, number)
            await survivor.start()
            with trio.fail_after(5):
                assert await survivor.client.get_value(WITNESS) == b"intact", operations
            await survivor.kill()
            if len(operations) < number:
                break


async def test_a_mark_that_a_force_has_cleared_does_not_return(autojump_clock):
    """An intact mark would be void anyway, because the force appends to the log."""
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        await write_witness(cluster)
        await member.stop()
        replace_file(member.filesystem, member.config.layout.stop_mark, b"damaged")
        member.config = replace(member.config, force_new_cluster=True)
        await member.start()
        await member.kill()
        await member.start()
        assert await member.client.get_value(WITNESS) == b"intact"


async def test_discarding_bootstrap_entries_never_leaves_a_database_without_its_log(autojump_clock):
    async with MemoryCluster(3) as cluster:
        await write_witness(cluster)
        leader = cluster.leader()
        member = cluster.others(leader)[0]
        await member.kill()
        await leader.client.call(m.MemberRemoveRequest(ID=member.id))
        await trio.sleep(6)  # the connections now count as stable
        await leader.client.call(m.MemberAddRequest(peerURLs=[peer_url(member)], isLearner=True))
        member.wipe()
        cluster.isolate(member)
        await member.start()  # finds no peer, so it writes bootstrap entries
        await trio.sleep(1)
        await member.stop()
        disk = copy_disk(member)
        for number in count(1):
            set_disk(member, disk)
            cluster.heal()
            operations = await start_until(member, number)
            assert len(operations) == number
            cluster.isolate(member)  # or the cluster would record this attempt's directory
            await member.start()
            await member.kill()
            if str(member.config.layout.directory_id) in operations[-1]:  # the new directory is being created
                break
        assert any(one.startswith("unlink") and ".wal" in one for one in operations), operations
