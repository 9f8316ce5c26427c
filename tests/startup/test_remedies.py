"""Follows the remedy in each of a member's startup errors, in the state that caused the error.

Remedies for etcd's files are in `tests/process/test_replacing_etcd.py`, and those of `recover` in
`tests/cli/files/test_recover_remedies.py` and `tests/process/test_mistakes.py`.
"""

from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest
import trio

from tests.harness.mistakes import (
    at_address,
    clone,
    copy_disk,
    failure_of,
    restore_member,
    save_snapshot,
    set_disk,
)
from tests.node.remedies import WITNESS, assert_is_voter, error_of, join, peer_url, replace_as_advised, write_witness
from tests.node.space.real_disks import Lines, cluster_on, put_on_disk
from tests.startup.observing import Logs, follower_of, write
from trioetcd.api import messages as m
from trioetcd.cli.member import serve
from trioetcd.config import ConfigError, InitialMember, StartRefused, parse_url
from trioetcd.peer.identity import fetching
from trioetcd.startup.files import ownership
from trioetcd.startup.files.ownership import RESTORING
from trioetcd.testing.cluster import MemoryCluster

WAL = Path("/data/member/wal")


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


@pytest.mark.parametrize(
    "state",
    [
        "wiped",
        "damaged WAL",
        "lost database",
        "older WAL",
        "another's directory",
        "forced",
        "restored",
        "restored while apart",
        "rolled back",
    ],
)
async def test_member_replace(autojump_clock, tmp_path, state):
    logs = Logs()
    async with logs.cluster() as cluster:
        member, leader = await follower_of(cluster)
        older = copy_disk(member)
        await write_witness(cluster)
        await trio.sleep(5)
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
            "restored while apart": partial(restore_member, member, snapshot),
            "rolled back": partial(set_disk, member, older),
        }[state]()
        if state in ("forced", "restored while apart"):
            cluster.isolate(member)
            await member.start()
            if state == "forced":  # a side without a write of its own would stop
                await write(member)
                await write(leader)
            cluster.heal()
            await trio.sleep(10)
            message = logs.of(leader, "refusing a peer")[0]["remedy"]
            await member.stop()
        else:
            message = await error_of(member)
        if state == "rolled back":  # `serve` adds this remedy
            assert "missing acknowledged entries" in message
            (message,) = serve._expected_failure(failure_of(member), member.config, None)
        assert "move its data directory aside" in message
        member.wipe()
        await replace_as_advised(cluster, member, leader, message)
        await member.stop()
        await member.start()  # a --force-new-cluster among those flags must stay without effect
        await assert_is_voter(cluster, member)


@pytest.mark.parametrize(
    ("damage", "remedy"),
    [
        (lambda member: member.wipe(), "restore its files"),
        (damage_wal, "Restore the file"),
        (lose_wal, "restore"),
        (lambda member: member.engines.remove(), "Check the disk"),
        (lambda member: setattr(member, "config", replace(member.config, wal_dir=Path("/new"))), "--wal-dir"),
    ],
    ids=["wiped", "damaged WAL", "lost WAL", "lost database", "another --wal-dir"],
)
@pytest.mark.parametrize("size", [1, 3])
async def test_putting_the_files_back(autojump_clock, size, damage, remedy):
    async with MemoryCluster(size) as cluster:
        member = cluster.members[0]
        await write_witness(cluster)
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
        await write_witness(cluster)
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
        await write_witness(cluster)
        copy = clone(cluster, original, "copy")
        assert "run `trioetcd join` with a new --data-dir" in await error_of(copy)
        cluster.members = (*cluster.members, copy)
        await join(cluster, copy, leader)


async def test_adding_a_member_before_it_starts(autojump_clock):
    async with MemoryCluster(1) as cluster:
        await write_witness(cluster)
        added = await cluster.call_member_add(is_learner=True)
        member = cluster.new_member(added)
        await cluster.client.call(m.MemberRemoveRequest(ID=added.member.ID))
        assert "add the member first" in await error_of(member)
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
            patch.setattr("trioetcd.startup.files.directory.write_first_entries", _interrupt)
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


async def test_waiting_for_a_running_restore(autojump_clock):
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        await write_witness(cluster)
        await member.stop()
        member.filesystem.create(member.config.data_dir / RESTORING).close()
        assert "wait for it" in await error_of(member)
        member.filesystem.unlink(member.config.data_dir / RESTORING)  # the last step of a restore
        await member.start()
        await assert_is_voter(cluster, member)


@pytest.mark.parametrize("remedy", ["restore both from the same backup", "give it its own directory"])
async def test_returning_to_files_that_belong_together(autojump_clock, remedy):
    async with MemoryCluster(3) as cluster:
        member, leader = await follower_of(cluster)
        older = copy_disk(member)
        await write_witness(cluster)
        await member.stop()
        own = copy_disk(member)
        with_older_wal(member, older) if "backup" in remedy else set_disk(member, copy_disk(leader))
        assert remedy in await error_of(member)
        set_disk(member, own)
        await member.start()
        await assert_is_voter(cluster, member)


@pytest.mark.parametrize("state", ["damaged", "removed"])
async def test_a_separate_wal_directory_is_moved_aside_too(autojump_clock, tmp_path, state):
    async with cluster_on(tmp_path, 3, log := Lines()) as cluster:
        member, leader = await follower_of(cluster)
        await write_witness(cluster)
        await member.stop()
        member.config = replace(member.config, wal_dir=member.config.wal_directory.rename(tmp_path / "wal"))
        if state == "damaged":
            (member.config.data_dir / "member/db/CURRENT").unlink()
            messages = [await error_of(member)]
        else:
            await member.start()
            await trio.sleep(6)
            await leader.client.call(m.MoveLeaderRequest(targetID=member.id))  # a leader applies its own removal
            await member.client.call(m.MemberRemoveRequest(ID=member.id))
            await member.wait_ended()
            messages = [log.having("cannot be reused")[0]["msg"], await error_of(member)]
        member.config.data_dir.rename(tmp_path / "data aside")
        assert all("aside (and its --wal-dir, if any)" in message for message in messages)
        member.config.wal_dir.rename(tmp_path / "wal aside")
        await cluster.wait_leader()
        if state == "damaged":
            await replace_as_advised(cluster, member, leader, messages[0])
            await assert_is_voter(cluster, member)
        else:
            assert all("trioetcd join" in message for message in messages)
            await join(cluster, member, leader, is_wiped=False)


async def test_moving_a_member_instead_of_copying_it(autojump_clock):
    logs = Logs()
    async with logs.cluster() as cluster:
        original, leader = await follower_of(cluster)
        await write_witness(cluster)
        copy = clone(cluster, original, "copy")
        copy.config = replace(copy.config, name=original.name)
        assert "to move this one, stop it there first" in await error_of(copy)
        await original.stop()
        cluster.members = (*cluster.others(original), copy)
        await copy.start()
        await trio.sleep(5)
        assert f"member update {copy.id:x} --peer-urls={peer_url(copy)}" in logs.of(copy, "has moved")[-1]["remedy"]
        await leader.client.call(m.MemberUpdateRequest(ID=copy.id, peerURLs=[peer_url(copy)]))
        await trio.sleep(5)
        await assert_is_voter(cluster, copy)


async def test_starting_the_version_that_wrote_the_directory(autojump_clock):
    later_version = partial(patch.object, ownership, "FORMAT", b"trioetcd data directory, format 2\n")
    async with MemoryCluster(1, start=False) as cluster:
        (member,) = cluster.members
        with later_version():
            await member.start()
            await write_witness(cluster)
            await member.stop()
        assert "start the version of trioetcd that wrote the directory" in await error_of(member)
        with later_version():
            await member.start()
            await assert_is_voter(cluster, member)


@pytest.mark.parametrize(
    ("obstacle", "remedy"),
    [
        ("PG_VERSION", "give this member another --data-dir"),
        ("member/snap/db", "give this member another --data-dir"),
        ("member", "choose a --data-dir that this user can create and write to"),
    ],
)
async def test_choosing_another_data_directory(autojump_clock, tmp_path, obstacle, remedy):
    (file := tmp_path / "taken" / obstacle).parent.mkdir(parents=True)
    file.write_text("not ours")
    async with MemoryCluster(1, start=False) as cluster:
        (member,) = cluster.members
        put_on_disk(member, tmp_path / "taken")
        assert remedy in await error_of(member)
        put_on_disk(member, tmp_path / "another")
        await member.start()
        await write(member)
    assert file.read_text() == "not ours"


@pytest.mark.parametrize("remedy", ["stop that process", "give each process its own directory"])
async def test_a_directory_that_is_in_use(autojump_clock, tmp_path, remedy):
    async with cluster_on(tmp_path, 1, Lines()) as first, MemoryCluster(1, start=False) as second:
        (holder,), (member,) = first.members, second.members
        await write_witness(first)
        put_on_disk(member, holder.config.data_dir)
        assert remedy in await error_of(member)
        if remedy == "stop that process":
            await holder.stop()
        else:
            put_on_disk(member, tmp_path / "own")
        await member.start()
        await write(member)
        assert await (member if holder.is_down else holder).client.get_value(WITNESS) == b"intact"


async def test_listing_a_running_member(autojump_clock):
    async with MemoryCluster(1) as cluster:
        await write_witness(cluster)
        member = cluster.new_member(await cluster.call_member_add())
        config = member.config
        mistyped = InitialMember("m0", (parse_url("http://10.0.9.9:2380"),))
        member.config = replace(config, initial_cluster=(mistyped, *config.initial_cluster[1:]))
        assert "check that --initial-cluster lists a running member" in await error_of(member)
        member.config = config
        await member.start()
        await assert_is_voter(cluster, member)


async def test_creating_a_cluster_instead_of_joining_etcd(autojump_clock, monkeypatch):
    fetch = fetching.fetch_members

    async def fetch_from_etcd(*args, **options):
        found = await fetch(*args, **options)
        return found and found._replace(version=None)

    async with MemoryCluster(1) as cluster:
        member = cluster.new_member(await cluster.call_member_add(is_learner=True))
        monkeypatch.setattr(fetching, "fetch_members", fetch_from_etcd)
        monkeypatch.setattr(fetching, "STATEMENT_PATH", "/unknown")
        assert "create a new cluster instead" in await error_of(member)
        own = member.config.initial_cluster[-1:]
        member.config = replace(member.config, initial_cluster=own, initial_cluster_state="new")
        await member.start()
        await write(member)


async def test_advertising_the_url_in_the_initial_cluster(autojump_clock):
    async with MemoryCluster(1, start=False) as cluster:
        (member,) = cluster.members
        at_address(member, "10.0.1.1")
        with pytest.raises(ConfigError, match="make them the same"):
            await member.start()
        own = InitialMember(member.name, member.config.initial_advertise_peer_urls)
        member.config = replace(member.config, initial_cluster=(own,))
        await member.start()
        await write(member)


async def test_forcing_a_member_that_was_not_removed(autojump_clock):
    async with MemoryCluster(3) as cluster:
        await write_witness(cluster)
        survivor, removed = await follower_of(cluster)
        await trio.sleep(6)
        cluster.isolate(removed)  # its removal reaches only its own log
        with trio.move_on_after(0.2):
            await removed.client.call(m.MemberRemoveRequest(ID=removed.id))
        for member in cluster.members:
            await member.kill()
            member.config = replace(member.config, force_new_cluster=True)
        assert "use --force-new-cluster on a member that was not removed" in await error_of(removed)
        await survivor.start()
        await assert_is_voter(cluster, survivor)
