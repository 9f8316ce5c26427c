"""Follows the remedies for a shortage of disk space, file descriptors or quota, and for a faulty disk."""

import errno
import os
import re
import resource
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from functools import partial

import pytest
import trio
from click.testing import CliRunner

from tests.harness.tiers import require
from tests.node.remedies import assert_is_voter, error_of, replace_as_advised, write_witness
from tests.node.space.real_disks import Lines, cluster_on, only_failure
from tests.node.space.shortages import MB, no_free_descriptor, write_history
from tests.process.small_disk import filled, small_disk, without_inodes
from trioetcd.api import messages as m
from trioetcd.cli import main
from trioetcd.client import EtcdError
from trioetcd.node.background.file_descriptors import DescriptorMonitor, read_descriptors
from trioetcd.storage.engine.folder import explain_unreadable
from trioetcd.storage.schema import META_QUOTA_CREDIT
from trioetcd.testing.cluster import MemoryCluster


@pytest.mark.parametrize(
    ("number", "remedy"),
    [
        (errno.ENOSPC, "free some space"),
        (errno.EDQUOT, "free some space"),
        (errno.EMFILE, "raise the limit on open files (ulimit -n"),
        (errno.ENFILE, "raise the limit on open files (sysctl fs.file-max)"),
        (errno.EROFS, "mount the file system read-write"),
        (errno.EACCES, "chown -R"),
        (errno.EIO, "check the disk"),
    ],
    ids=lambda value: errno.errorcode.get(value, ""),
)
async def test_a_member_starts_again_once_the_cause_of_a_failed_write_is_fixed(autojump_clock, number, remedy):
    def fail(_):
        raise OSError(number, os.strerror(number))

    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        await write_witness(cluster)
        member.may_fail, member.before_operation = True, fail
        with suppress(EtcdError):
            await member.client.put("key", "value")
        await member.wait_ended()
        assert remedy in str(only_failure(member))
        assert remedy in await error_of(member)
        member.before_operation = None
        await member.start()
        await assert_is_voter(cluster, member)


async def test_raising_the_limit_after_a_member_has_run_out_of_descriptors(autojump_clock, tmp_path):
    async with cluster_on(tmp_path, 1, Lines(), wal_segment_bytes=20_000) as cluster:
        (member,) = cluster.members
        await write_witness(cluster)
        with no_free_descriptor(), suppress(EtcdError):
            for _ in range(10):  # until it needs another segment
                await member.client.put("key", bytes(5000))
        await member.wait_ended()
        assert "raise the limit on open files" in str(only_failure(member))
        await member.start()
        await assert_is_voter(cluster, member)


@pytest.mark.parametrize("remedy", ["raise the limit", "reduce client connections"])
def test_the_descriptor_warning_stops(remedy):
    log, limits = Lines(), resource.getrlimit(resource.RLIMIT_NOFILE)
    monitor = DescriptorMonitor(log=log.logger)
    with ExitStack() as stack:
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        connections = stack.enter_context(ExitStack())
        for _ in range(read_descriptors().used + 20):
            connections.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        resource.setrlimit(resource.RLIMIT_NOFILE, (read_descriptors().used + 5, limits[1]))
        monitor.check()
        assert len(log.having(remedy)) == 1
        if remedy == "raise the limit":
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        else:
            connections.close()
        monitor.check()
        assert len(log.having(remedy)) == 1


async def run_advised_df(member, disk):
    (command,) = re.findall(r"`(df .*?)`", str(only_failure(member)))
    holder = disk.parts[2]  # the path is valid only in the mount namespace of that process
    inside = [require("nsenter"), "-t", holder, "-U", "-m", "--preserve-credentials", "sh", "-c"]
    return (await trio.run_process([*inside, command.replace(f"/proc/{holder}/root", "")], capture_stdout=True)).stdout


async def test_a_lack_of_inodes_is_reported_before_and_after_it_stops_the_member(autojump_clock, tmp_path):
    with small_disk(tmp_path / "disk", inodes=300) as disk:
        async with cluster_on(disk, 1, log := Lines(), wal_segment_bytes=20_000) as cluster:
            (member,) = cluster.members
            await write_witness(cluster)
            assert not log.having("inodes")
            with without_inodes(disk):
                await trio.sleep(5)
                assert [line["free-inodes"] for line in log.having("the disk has almost no free inodes")] == [0]
                assert b'trioetcd_disk_free_inodes{directory="data"} 0' in member.view.metrics_text()
                with pytest.raises(EtcdError, match=r"needs \d+ free inodes, but only 0 are left"):
                    await member.client.call(m.DefragmentRequest())
                with suppress(EtcdError):
                    for _ in range(10):  # until it needs another segment
                        await member.client.put("key", bytes(5000))
                await member.wait_ended()
                assert re.search(rb"300 +300 +0 +100%", await run_advised_df(member, disk))
                assert "`df -i " in await error_of(member)
            await member.start()
            await member.client.call(m.DefragmentRequest())
            await assert_is_voter(cluster, member)


async def test_the_df_command_shows_the_disk_that_is_full(autojump_clock, tmp_path):
    with small_disk(tmp_path / "a disk", 64 * MB) as disk:
        async with cluster_on(disk, 1, Lines()) as cluster:
            (member,) = cluster.members
            await write_witness(cluster)
            with filled(disk):
                await member.client.put("key", bytes(100_000))
                await member.wait_ended()
                assert re.search(rb"64M +0 100%", await run_advised_df(member, disk))
            await member.start()
            await assert_is_voter(cluster, member)


async def test_freeing_space_for_a_defragmentation(autojump_clock, tmp_path):
    with small_disk(tmp_path / "disk") as disk:
        async with cluster_on(disk, 1, Lines(), wal_segment_bytes=16_000_000) as cluster:
            (member,) = cluster.members
            await write_witness(cluster)
            await write_history(member, megabytes=6, live_share=0.7)
            await member.client.compact(member.parts.machine.store.revision, physical=True)
            with filled(disk, left_bytes=2 * MB):
                with pytest.raises(EtcdError, match="free some space") as refusal:
                    await member.client.call(m.DefragmentRequest())
                needed, left = map(int, re.findall(r"needs (\d+) bytes .* only (\d+)", str(refusal.value))[0])
                os.truncate(disk / "filler", (disk / "filler").stat().st_size - (needed - left) - MB)
                await member.client.call(m.DefragmentRequest())
            assert member.parts.machine.size_bytes() < 1.1 * member.parts.machine.used_bytes
            await assert_is_voter(cluster, member)


@pytest.mark.parametrize(
    ("megabytes", "live_share", "left_megabytes", "fits"),
    [(16, 0.7, 12, False), (16, 0.1, 12, True), (400, 0.7, 120, True)],
)
async def test_an_offline_defragmentation_needs_as_little_space_as_an_online_one(
    autojump_clock, tmp_path, megabytes, live_share, left_megabytes, fits
):
    """The large database has a level that does not fit into the free space, although each of its slices does."""
    with small_disk(tmp_path / "disk", (150 + 3 * megabytes) * MB) as disk:
        async with cluster_on(disk, 1, Lines(), wal_segment_bytes=32_000_000, wal_dir=tmp_path / "wal") as cluster:
            (member,) = cluster.members
            await write_witness(cluster)
            await write_history(member, megabytes=megabytes, live_share=live_share, scale=1 + megabytes // 100)
            await member.client.compact(member.parts.machine.store.revision, physical=True)
            await member.stop()
            defragment = partial(CliRunner().invoke, main, ["utl", "defrag", "--data-dir", str(member.config.data_dir)])
            with closing(member.engines.open(create=False)) as engine:  # moves the last writes to a table
                engine.settle()
            with filled(disk, left_bytes=left_megabytes * MB):
                result = await trio.to_thread.run_sync(defragment)
                assert (result.exit_code == 0) == fits, result.output
                if not fits:
                    needed, left = map(int, re.findall(r"needs (\d+) bytes .* only (\d+)", result.output)[0])
                    os.truncate(disk / "filler", (disk / "filler").stat().st_size - (needed - left) - MB)
                    assert (await trio.to_thread.run_sync(defragment)).exit_code == 0
                await member.start()
                await member.parts.compactor.wait_compacted(member.parts.machine.store.compact_revision)
                assert member.parts.machine.size_bytes() < 1.1 * member.parts.machine.used_bytes + MB
                await assert_is_voter(cluster, member)


async def test_raising_an_extended_quota(autojump_clock):
    async with MemoryCluster(1, log=(log := Lines()).logger) as cluster:
        (member,) = cluster.members
        await write_witness(cluster)
        for _ in range(30):
            await member.client.put("key", bytes(10_000))
        member.parts.machine.engine.write([(META_QUOTA_CREDIT, None)])  # as an earlier release left it

        async def restart(quota_bytes):
            await member.stop()
            member.config = replace(member.config, quota_backend_bytes=quota_bytes)
            await member.start()

        await restart(100_000)
        (warning,) = log.having("raise --quota-backend-bytes")
        assert warning["msg"].endswith("to more than twice the size in use")
        await restart(2 * warning["size-in-use-bytes"] + 1000)
        assert len(log.having("raise --quota-backend-bytes")) == 1
        await assert_is_voter(cluster, member)


@pytest.mark.parametrize("remedy", ["check the disk for errors", "Check the disk; or", "trioetcd member replace"])
async def test_the_explanation_of_a_bus_error(autojump_clock, tmp_path, remedy):
    """`tests/process/test_short_table.py` causes the signal itself."""
    async with cluster_on(tmp_path, 3, Lines()) as cluster:
        member = cluster.members[0]
        await write_witness(cluster)
        await member.stop()
        await member.start()  # moves the records to a table
        await member.stop()
        table = next(member.config.data_dir.glob("member/db/*.ldb"))
        content = table.read_bytes()
        if remedy != "check the disk for errors":
            table.write_bytes(content[:-10])
        message = explain_unreadable(member.config.data_dir / "member")
        assert remedy in message
        if "replace" in remedy:
            member.config.data_dir.rename(tmp_path / "aside")
            await replace_as_advised(cluster, member, await cluster.wait_leader(), message)
        else:
            table.write_bytes(content)
            await member.start()
        await assert_is_voter(cluster, member)
