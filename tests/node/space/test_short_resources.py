"""Background work on a member that is short of disk space or file descriptors."""

import errno
import os
import re
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from tests.node.space.real_disks import Lines, cluster_on, only_failure
from tests.node.space.shortages import MB, no_free_descriptor, write_history
from tests.process.small_disk import filled, small_disk
from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.config import StartRefused
from trioetcd.node.background import file_descriptors
from trioetcd.node.space import disk_monitor
from trioetcd.storage.engine import EngineDamage, leveldb_files
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember


@pytest.mark.parametrize(("live_share", "megabytes_max"), [(0, 18), (0.4, 45)])
async def test_a_rewrite_starts_as_soon_as_it_fits_and_no_sooner(tmp_path, autojump_clock, live_share, megabytes_max):
    with small_disk(tmp_path / "disk") as disk:
        async with cluster_on(disk, 1, log := Lines(), wal_segment_bytes=64_000_000) as cluster:
            (member,) = cluster.members
            await write_history(member, megabytes=60, live_share=live_share)
            machine = member.parts.machine
            machine.engine.base._wait_for_due_merges()
            await trio.sleep(2)  # releases the files that LevelDB has deleted
            with filled(disk, left_bytes=2 * MB):
                await member.client.compact(machine.store.revision)
                with pytest.raises(EtcdError, match="cannot defragment: rewriting the database needs"):
                    await member.client.call(m.DefragmentRequest())
                for _ in range(2, megabytes_max):
                    await trio.sleep(1.1)
                    await member.client.put("still", "running")
                    if log.having("reclaimed disk space"):
                        break
                    os.truncate(disk / "filler", (disk / "filler").stat().st_size - MB)
                assert machine.size_bytes() < 1.1 * machine.used_bytes + MB
            assert "bytes of free disk space" in log.having("postponed reclaiming")[0]["error"]
            await member.stop()
            assert member.failure is None


async def test_a_database_that_fills_its_disk_is_not_reported_as_damaged(tmp_path, autojump_clock):
    with small_disk(tmp_path / "disk") as disk:
        async with cluster_on(disk, 1, Lines()) as cluster:
            (member,) = cluster.members
            with filled(disk):
                await member.client.put("key", bytes(100_000))
                await member.wait_ended()
            message = str(only_failure(member))
            assert re.fullmatch("database .*: No space left on device.* free some space on its disk .*", message)
            assert "aside" not in message
            await member.start()
            assert await member.client.get_value("key") == bytes(100_000)
            await member.stop()


@pytest.mark.parametrize(
    ("number", "remedy"),
    [
        (errno.EDQUOT, "free some space"),
        (errno.EMFILE, "ulimit -n"),
        (errno.ENFILE, "fs.file-max"),
        (errno.EROFS, "read-write"),
        (errno.EACCES, "chown"),
    ],
)
def test_an_error_that_leaves_the_database_intact_has_its_own_remedy(number, remedy):
    error = EngineDamage(Path("db"), f"IO error: db/000005.ldb: {os.strerror(number)}")
    assert error.errno == number
    assert remedy in str(error)
    assert "aside" not in str(error)


def test_a_copy_without_hard_links_does_not_fill_the_disk(tmp_path, monkeypatch):
    monkeypatch.setattr(leveldb_files, "try_link", lambda *_: False)
    with small_disk(tmp_path / "disk", 8 * MB) as disk:
        (disk / "db").mkdir()
        for number in range(5):
            (disk / f"db/{number}.ldb").write_bytes(bytes(MB))
        with pytest.raises(OSError, match="No space left"):
            leveldb_files.copy_database(disk / "db", disk / "copy", reserve_bytes=2 * MB)
        assert shutil.disk_usage(disk).free >= 2 * MB


def gauges(member):
    found = re.findall(r'^trioetcd_disk_(\w+)_bytes\{directory="(\w+)"\} (\S+)$', metrics_of(member), re.MULTILINE)
    return {(directory, name): float(value) for name, directory, value in found}


def metrics_of(member):
    return member.view.metrics_text().decode()


async def test_low_disk_space_is_logged_and_exported(autojump_clock):
    log, required = Lines(), disk_monitor.DATABASE_RESERVE_BYTES + 4_000_000
    async with MemoryCluster(1, log=log.logger) as cluster:
        (member,) = cluster.members
        assert gauges(member) == {}
        for member.filesystem.capacity_bytes, warnings in [(200 * MB, 0), (50 * MB, 1), (200 * MB, 1)]:
            await trio.sleep(60)
            free = member.filesystem.free_bytes(member.config.data_dir)
            expected = {"free": free, "required": required}
            assert gauges(member) == {(one, name): expected[name] for one in ("data", "wal") for name in expected}
            assert len(log.having("the disk is almost full")) == warnings
        assert len(log.having("enough free space again")) == 1


async def test_a_separate_wal_disk_needs_space_for_one_segment(tmp_path, autojump_clock):
    with small_disk(tmp_path / "data", 200 * MB) as data, small_disk(tmp_path / "wal", 6 * MB) as wal:
        async with cluster_on(data, 1, log := Lines(), wal_dir=wal / "wal") as cluster:
            await trio.sleep(disk_monitor.INTERVAL_SECONDS)
            found = gauges(cluster.members[0])
            assert found["data", "free"] > found["data", "required"] == disk_monitor.DATABASE_RESERVE_BYTES
            assert found["wal", "free"] < found["wal", "required"] == 4_000_000
            assert [line["path"] for line in log.having("the disk is almost full")] == [str(wal / "wal")]


@pytest.mark.parametrize("live_share", [0, 0.7])
async def test_an_idle_member_survives_without_a_free_file_descriptor(
    tmp_path, monkeypatch, autojump_clock, live_share
):
    """The checks for a rewrite, the rewrite itself, the purge and the descriptor count all need one."""
    monkeypatch.setattr(file_descriptors, "CHECK_INTERVAL_SECONDS", 10)
    simulated, count = MemoryMember._environment, file_descriptors.count_descriptors
    monkeypatch.setattr(MemoryMember, "_environment", lambda self: replace(simulated(self), count_descriptors=count))
    settings = {"snapshot_count": 5, "max_wals": 1, "max_snapshots": 1, "wal_segment_bytes": MB}
    settings["quota_backend_bytes"] = 7 * MB  # near the quota, the check for a rewrite measures the files
    async with cluster_on(tmp_path, 1, log := Lines(), **settings) as cluster:
        (member,) = cluster.members
        await write_history(member, megabytes=6, live_share=live_share)
        await member.client.compact(member.parts.machine.store.revision, physical=True)
        await trio.sleep(0.1)
        size_bytes = (await member.client.status()).dbSize
        assert "etcd_server_has_leader 1" in metrics_of(member)
        with no_free_descriptor():
            await trio.sleep(31)
            assert (await member.client.status()).dbSize == pytest.approx(size_bytes, rel=0.1)
            assert "etcd_server_has_leader 1" in metrics_of(member)
        assert {line["task"].split(".")[-2] for line in log.having("retrying")} == {"DescriptorMonitor", "Purge"}
        await trio.sleep(40)
        assert log.having("reclaimed disk space")
        assert len(list(member.config.wal_directory.glob("*.wal"))) <= 2
        await member.client.put("still", "running")
        await member.stop()
        assert member.failure is None


@pytest.mark.parametrize(
    ("number", "remedy"),
    [
        (errno.ENOSPC, "`df -h /data` shows it"),  # the directory may be a mount point
        (errno.EMFILE, "raise the limit on open files"),
        (errno.EROFS, "mount the file system read-write"),
        (errno.EIO, "check the disk"),
    ],
)
async def test_a_restart_during_the_same_fault_repeats_the_remedy(autojump_clock, number, remedy):
    def fail(_):
        raise OSError(number, os.strerror(number))

    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        await member.stop()
        member.before_operation = fail
        with pytest.raises(StartRefused, match=remedy):
            await member.start()


async def test_a_follower_survives_a_snapshot_that_arrives_without_a_free_file_descriptor(tmp_path, autojump_clock):
    async with cluster_on(tmp_path, 3, log := Lines(), snapshot_count=10, snapshot_catchup_entries=2) as cluster:
        leader = await cluster.wait_leader()
        follower = cluster.others(leader)[0]
        cluster.isolate(follower)
        for number in range(20):
            await leader.client.put("key", str(number))
        await trio.sleep(10)
        with no_free_descriptor():
            cluster.heal()
            await trio.sleep(5)
        assert follower.failure is None
        assert len(log.having("postponed removing")) == 1
        await trio.sleep(5)
        assert await follower.client.get_value("key") == b"19"
