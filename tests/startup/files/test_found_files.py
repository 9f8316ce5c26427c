"""A member syncs the files that it finds. `tests/process/power_cuts.py` checks the same on real file systems."""

import errno
import shutil
from dataclasses import replace
from random import Random

import pytest
import trio

from tests.harness.mistakes import configure
from tests.harness.syncs import Syncs
from tests.node.remedies import assert_is_voter, error_of, write_witness
from tests.node.space.real_disks import Lines, cluster_on
from tests.startup.observing import write
from trioetcd.api import messages as m
from trioetcd.log import null_logger
from trioetcd.nursery_server import run_member
from trioetcd.production.environment import production_environment
from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.disk import CrashMode


@pytest.mark.parametrize("mode", CrashMode)
async def test_a_copied_member_survives_a_power_failure(autojump_clock, mode):
    async with MemoryCluster(1, snapshot_count=40, wal_segment_bytes=4096) as cluster:
        (member,) = cluster.members
        await write(member, 70)
        await member.stop()
        disk, layout = member.filesystem, member.config.layout
        files = [one / name for one in (layout.snapshots, layout.wal) for name in disk.list_directory(one)]
        files += [layout.directory_id, layout.data_dir / "trioetcd-format"]
        assert sum(path.suffix == ".wal" for path in files) > 1
        for path in files:
            content = disk.content(path)
            disk.unlink(path)
            disk.sync_directory(path.parent)
            disk.create(path).write(0, content)
        await member.start()
        await write_witness(cluster)
        (after := disk.clone()).crash(Random(0), mode)
        assert [path for path in files if path.suffix != ".wal" and after.content(path) != disk.content(path)] == []
        await member.kill(mode)
        await member.start()
        await assert_is_voter(cluster, member)


async def stopped_with_a_table(cluster):
    (member,) = cluster.members
    await write_witness(cluster)
    await member.client.call(m.DefragmentRequest())
    await member.stop()
    member.filesystem = OsFileSystem()
    return member, next(member.config.layout.database.glob("*.ldb"))


async def test_tables_certificates_and_a_separate_wal_are_synced(autojump_clock, tmp_path, monkeypatch):
    async with cluster_on(tmp_path, 1, Lines()) as cluster:
        member, table = await stopped_with_a_table(cluster)
        (tmp_path / "volume").mkdir()
        configure(member, wal_dir=(wal := member.config.wal_directory.rename(tmp_path / "volume/wal")))
        (key := member.config.data_dir / "fixtures/peer/key.pem").parent.mkdir(parents=True)
        key.touch()
        syncs = Syncs(monkeypatch)
        await member.start()
        assert syncs.missed(table, *table.parents, key, *key.parents, wal, wal.parent, *wal.iterdir()) == []


async def test_copying_again_after_a_failed_sync(autojump_clock, tmp_path, monkeypatch):
    async with cluster_on(tmp_path, 1, Lines()) as cluster:
        member, table = await stopped_with_a_table(cluster)
        original = shutil.copytree(member.config.data_dir, tmp_path / "original")
        syncs = Syncs(monkeypatch)
        syncs.errors[table] = errno.EIO
        message = await error_of(member)
        assert message.startswith(f"{table} cannot be synced: Input/output error")
        assert "copy them again" in message
        syncs.errors.clear()
        shutil.rmtree(member.config.data_dir)
        shutil.copytree(original, member.config.data_dir)
        await member.start()
        await assert_is_voter(cluster, member)


async def test_the_event_loop_runs_during_the_sync(autojump_clock, monkeypatch):
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        await member.stop()
        stop, real = trio.Event(), production_environment(member.config, log=null_logger())
        monkeypatch.setattr(member.filesystem, "make_durable", lambda _: trio.from_thread.run_sync(stop.set))
        await run_member(member.config, environment=replace(member._environment(), run_probe=real.run_probe), stop=stop)
        assert stop.is_set()


async def test_only_the_members_own_files_are_opened(autojump_clock, tmp_path, monkeypatch):
    async with cluster_on(tmp_path, 1, Lines()) as cluster:
        member, _ = await stopped_with_a_table(cluster)
        layout = member.config.layout
        for directory in (layout.database, layout.snapshots):
            (directory / "unreachable").symlink_to("x" * 300)
            (directory / "alias").symlink_to(layout.database / "LOCK")
        syncs = Syncs(monkeypatch)
        await member.start()
        assert syncs.missed(layout.database / "LOCK")
        assert syncs.missed(layout.database / "CURRENT", *layout.database.glob("MANIFEST-*")) == []
