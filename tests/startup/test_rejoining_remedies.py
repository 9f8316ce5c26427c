"""Follows, as printed, the remedies for a member that its cluster may no longer list."""

import re
from dataclasses import replace

import pytest
import trio

from tests.harness.mistakes import restore_member, save_snapshot
from tests.node.remedies import (
    error_of,
    join,
    rejoin_as_advised,
    write_witness,
)
from tests.startup.observing import Logs, write
from trioetcd.api import messages as m
from trioetcd.config import how_to_rejoin, how_to_replace
from trioetcd.config.member import DEFAULT_PEER_URL
from trioetcd.testing.cluster import MemoryCluster


def configure(member, **settings):
    member.config = replace(member.config, **settings)


async def stop_all(cluster):
    await write_witness(cluster)
    for member in cluster.members:
        await member.stop()


@pytest.mark.parametrize("start", ["as usual", "again", "with a force"])
@pytest.mark.parametrize("recovery", ["force", "restore"])
async def test_a_member_that_a_recovery_left_behind(autojump_clock, tmp_path, recovery, start):
    async with MemoryCluster(3) as cluster:
        survivor, former, _ = cluster.members
        await write_witness(cluster)
        snapshot = await save_snapshot(survivor, tmp_path)
        await stop_all(cluster)
        if recovery == "force":
            configure(survivor, force_new_cluster=True)
        else:
            configure(survivor, initial_cluster=survivor.config.initial_cluster[:1])
            restore_member(survivor, snapshot)
        await survivor.start()
        await write(survivor)
        configure(former, force_new_cluster=start == "with a force")
        for _ in range(2 if start == "again" else 1):
            message = await error_of(former)
        assert message.index("trioetcd member add") < message.index("trioetcd member replace")
        await rejoin_as_advised(cluster, former, survivor, message)


async def test_a_conflict_in_which_the_forced_side_is_kept(autojump_clock):
    logs = Logs()
    async with logs.cluster() as cluster:
        forced, *former = cluster.members
        await stop_all(cluster)
        cluster.isolate(forced)
        configure(forced, force_new_cluster=True)
        await cluster.start_all()
        await trio.sleep(10)
        for member in (forced, former[0]):
            await write(member)
        cluster.heal()
        await trio.sleep(20)
        remedy = logs.of(forced, "two clusters have accepted")[0]["remedy"]
        for member in former:
            await member.stop()
        for member in former:
            await rejoin_as_advised(cluster, member, forced, remedy)


@pytest.mark.parametrize("auto_replace", [False, True])
async def test_a_removed_member_that_has_started_alone_since(autojump_clock, auto_replace):
    async with MemoryCluster(3, auto_replace=auto_replace) as cluster:
        await write_witness(cluster)
        leader = cluster.leader()
        member = cluster.others(leader)[0]
        await trio.sleep(6)
        await leader.client.call(m.MemberRemoveRequest(ID=member.id))
        await member.wait_ended()
        member.wipe()
        cluster.isolate(member)
        await member.start()  # its log now has bootstrap entries, so `join` would take it for a member
        await member.stop()
        cluster.heal()
        assert re.search("move .* aside .*`trioetcd join`", await error_of(member))
        await join(cluster, member, leader)


async def test_a_restart_without_the_peer_url_does_not_advise_the_default(autojump_clock):
    async with MemoryCluster(3) as cluster:
        survivor, former, _ = cluster.members
        await stop_all(cluster)
        configure(survivor, force_new_cluster=True)
        await survivor.start()
        await write(survivor)
        usual = former.config
        configure(former, initial_advertise_peer_urls=(DEFAULT_PEER_URL,))
        message = await error_of(former)
        former.config = usual
        await rejoin_as_advised(cluster, former, survivor, message)


def test_the_commands_are_quoted_for_a_shell():
    urls = ["http://[::1]:2380"]
    for advice in (how_to_replace("a b", urls), how_to_rejoin("a b", urls)):
        assert "member replace 'a b' 'http://[::1]:2380'" in advice
