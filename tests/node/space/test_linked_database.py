"""A member whose `member/db` is a symbolic link to another disk."""

import shutil

import pytest
import trio

from tests.cli.files.recovering import run
from tests.node.space.real_disks import Lines, cluster_on
from tests.node.space.shortages import MB
from tests.process.small_disk import filled, small_disk
from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.node.space.disk_monitor import DATABASE_RESERVE_BYTES, INTERVAL_SECONDS


async def move_database(member, disk):
    await member.client.put("key", "value")
    await member.stop()
    database = member.config.layout.database
    database.symlink_to(shutil.move(database, disk / "db"))


async def test_the_disk_of_the_database_is_measured(tmp_path, autojump_clock):
    with small_disk(tmp_path / "disk", 20 * MB) as disk:
        async with cluster_on(tmp_path, 1, log := Lines()) as cluster:
            (member,) = cluster.members
            await move_database(member, disk)
            await member.start()
            with filled(disk, left_bytes=MB // 2):
                await trio.sleep(INTERVAL_SECONDS)
                with pytest.raises(EtcdError, match="cannot defragment: rewriting the database needs"):
                    await member.client.call(m.DefragmentRequest())
            (warning,) = log.having("the disk is almost full")
            assert warning["path"] == str(member.config.layout.database)
            assert warning["required-bytes"] == DATABASE_RESERVE_BYTES
            assert 'trioetcd_disk_free_bytes{directory="database"}' in member.view.metrics_text().decode()
            assert await member.parts.disk_space.spare_bytes() < 0
            await member.client.call(m.DefragmentRequest())


async def test_offline_defragmentation_does_not_fill_the_disk_of_the_database(tmp_path, autojump_clock):
    with small_disk(tmp_path / "disk", 20 * MB) as disk:
        async with cluster_on(tmp_path, 1, Lines()) as cluster:
            (member,) = cluster.members
            await move_database(member, disk)
        with filled(disk, left_bytes=MB // 2):
            output = await trio.to_thread.run_sync(run, "utl", "defrag", "--data-dir", member.config.data_dir)
        assert "of free disk space" in output
