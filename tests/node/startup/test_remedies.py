"""Follows the remedy in each of a member's startup errors, in the state that caused the error.

Remedies for etcd's files are in `tests/process/test_replacing_etcd.py`, and those of `recover` in
`tests/process/test_mistakes.py`.
"""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from tests.harness.mistakes import clone, copy_disk, failure_of, restore_member, save_snapshot, set_disk, try_start
from tests.node.startup.test_mistakes import Logs, follower_of, write
from trioetcd.api import messages as m
from trioetcd.cli.ctl import replace_member
from trioetcd.config import StartRefused
from trioetcd.join.member import run_joining
from trioetcd.log import null_logger
from trioetcd.node.startup.ownership import RESTORING
from trioetcd.testing.cluster import MemoryCluster

WAL = Path("/data/member/wal")


async def error_of(member):
    await try_start(member)
    with trio.fail_after(10):
        await member.wait_ended()
    return str(failure_of(member))


def damage_wal(member):
    (name,) = member.filesystem.list_directory(WAL)
    member.filesystem.flip_bit(WAL / name, 200)


def lose_wal(member):
    for name in member.filesystem.list_directory(WAL):
        member.filesystem.unlink(WAL / name)


def with_older_wal(member, older):
    for name in member.filesystem.list_directory(WAL):
        member.filesystem.truncate(WAL / name, 0)
        member.filesystem.overwrite(WAL / name, 0, older.filesystem.content(WAL / name))


async def assert_is_voter(cluster, member):
    await cluster.wait_for(lambda: member.id in member.parts.machine.applied.conf_state.voters, "the promotion")
    await write(member)
    await cluster.wait_converged()
    assert len((await member.client.member_list()).members) == len(cluster.running)


async def join(cluster, member, through):
    """Run `trioetcd join` with the member's flags and an empty directory."""

    class Connected:
        async def __aenter__(self):
            return through.client

        async def __aexit__(self, *_):
            pass

    async def run(config, *, stop, task_status):
        member.config = config
        await member.start()
        task_status.started()
        await assert_is_voter(cluster, member)

    member.wipe()
    target = SimpleNamespace(endpoints=[through.client_url], connect=Connected)
    config = replace(member.config, initial_cluster_state="existing")
    joining = partial(run_joining, target, config, is_new=True, run=run, log=null_logger(), stop=trio.Event())
    await joining(task_status=trio.TASK_STATUS_IGNORED)


@pytest.mark.parametrize(
    "state", ["wiped", "damaged WAL", "lost database", "older WAL", "another's directory", "forced", "restored"]
)
async def test_member_replace(autojump_clock, monkeypatch, tmp_path, state):
    monkeypatch.setattr(replace_member, "_is_reachable", AsyncMock(return_value=False))
    logs = Logs()
    async with logs.cluster() as cluster:
        member, leader = await follower_of(cluster)
        older = copy_disk(member)
        await write(leader)
        await cluster.wait_converged()
        snapshot = await save_snapshot(leader, tmp_path)
        await member.stop()
        {
            "wiped": member.wipe,
            "damaged WAL": partial(damage_wal, member),
            "lost database": member.engines.remove,
            "older WAL": partial(with_older_wal, member, older),
            "another's directory": partial(set_disk, member, copy_disk(leader)),
            "forced": partial(setattr, member, "config", replace(member.config, force_new_cluster=True)),
            "restored": partial(restore_member, member, snapshot),
        }[state]()
        if state in ("forced", "restored"):
            await member.start()
            await trio.sleep(10)
            message = logs.of(leader, "refusing a peer")[0]["remedy"]
            await member.stop()
        else:
            message = await error_of(member)
        ((name, url),) = re.findall(r"move its data directory aside, run `trioetcd member replace (\S+) (\S+)", message)
        name = member.name if name in ("MEMBER", "NAME") else name
        url = url.replace("PEER-URL", str(member.config.listen_peer_urls[0]))
        member.wipe()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(replace_member.replace, SimpleNamespace(client=leader.client), name, [url])
            await cluster.wait_for(lambda: leader.parts.machine.applied.conf_state.learners, "the new member")
            await member.start()  # with its old flags, as the command suggests
        await member.stop()
        await member.start()  # a --force-new-cluster among those flags must stay without effect
        await assert_is_voter(cluster, member)


@pytest.mark.parametrize(
    ("damage", "remedy"),
    [
        (lambda member: member.wipe(), "restore its files"),
        (damage_wal, "Restore the file"),
        (lose_wal, "restore"),
        (lambda member: setattr(member, "config", replace(member.config, wal_dir=Path("/new"))), "--wal-dir"),
    ],
    ids=["wiped", "damaged WAL", "lost WAL", "another --wal-dir"],
)
@pytest.mark.parametrize("size", [1, 3])
async def test_putting_the_files_back(autojump_clock, size, damage, remedy):
    async with MemoryCluster(size) as cluster:
        member = cluster.members[0]
        await write(member)
        await member.stop()
        config, disk = member.config, copy_disk(member)
        damage(member)
        if size > 1 or remedy != "restore its files":  # a sole member has no witness
            assert remedy in await error_of(member)
        member.config = config
        set_disk(member, disk)
        await member.start()
        await assert_is_voter(cluster, member)


@pytest.mark.parametrize("is_wiped", [False, True])
async def test_joining_after_a_removal(autojump_clock, is_wiped):
    async with MemoryCluster(3) as cluster:
        member, leader = await follower_of(cluster)
        await trio.sleep(6)
        await leader.client.call(m.MemberRemoveRequest(ID=member.id))
        await member.wait_ended()
        if is_wiped:
            member.wipe()
        message = await error_of(member)
        assert "trioetcd join" in message or message == "None"  # it learns of the removal again, and logs the remedy
        await join(cluster, member, leader)


async def test_joining_instead_of_copying(autojump_clock):
    async with MemoryCluster(3) as cluster:
        original, leader = await follower_of(cluster)
        copy = clone(cluster, original, "copy")
        assert "run `trioetcd join` with a new --data-dir" in await error_of(copy)
        cluster.members = (*cluster.members, copy)
        await join(cluster, copy, leader)


async def test_adding_a_member_before_it_starts(autojump_clock):
    async with MemoryCluster(1) as cluster:
        added = await cluster.call_member_add(is_learner=True)
        member = cluster.new_member(added)
        await cluster.client.call(m.MemberRemoveRequest(ID=added.member.ID))
        assert "add the member first" in await error_of(member)
        await trio.sleep(1)  # IDs depend on the time, and are never reused
        await cluster.client.call(m.MemberAddRequest(peerURLs=added.member.peerURLs))
        await member.start()
        await assert_is_voter(cluster, member)


async def test_repeating_an_interrupted_restore(autojump_clock, tmp_path):
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        await write(member)
        snapshot = await save_snapshot(member, tmp_path)
        await member.stop()
        member.filesystem.create(member.config.data_dir / RESTORING).close()
        assert "empty the directory and repeat it" in await error_of(member)
        restore_member(member, snapshot)
        await member.start()
        assert (await member.client.get("", prefix=True)).count == 5


@pytest.mark.parametrize("remedy", ["use the original values", "aside"])
async def test_an_interrupted_first_start_with_other_flags(autojump_clock, monkeypatch, remedy):
    async with MemoryCluster(1, start=False) as cluster:
        (member,) = cluster.members
        original = member.config
        with monkeypatch.context() as patch, suppress(StartRefused):
            patch.setattr("trioetcd.node.startup.bootstrap._write_first_entries", _interrupt)
            await member.start()
        member.config = replace(original, initial_cluster_token="other")
        assert remedy in await error_of(member)
        if remedy == "aside":
            member.wipe()
        else:
            member.config = original
        await member.start()
        await write(member)


def _interrupt(*_):
    raise StartRefused("interrupted")
