"""A damaged WAL segment stops a start only if recovery needs it."""

import errno

import pytest

from tests.node.lagging import SETTINGS
from tests.node.space.real_disks import Lines
from trioetcd.log import null_logger
from trioetcd.startup.files.inspection import StoppedMember
from trioetcd.storage.wal.segment import present_segments
from trioetcd.testing.cluster import MemoryCluster

KEYS = 30


def damage_segment(member, position, kind):
    disk, directory = member.filesystem, member.config.wal_directory
    path = directory / str(present_segments(disk, directory)[position])

    def fail(*_):
        raise OSError(errno.EIO, "Input/output error", str(path))

    if kind == "flip":
        disk.flip_bit(path, 1500)
    elif kind == "zero":  # only the next segment's checksum shows this
        disk.overwrite(path, 1000, bytes(7192))
    elif kind == "truncate":
        disk.truncate(path, 1500)
    else:
        disk.open = lambda one, open_file=disk.open: (fail if one == path else open_file)(one)
    return path


@pytest.mark.parametrize("kind", ["flip", "zero", "truncate", "unreadable"])
async def test_a_member_starts_with_a_warning_if_a_segment_before_its_snapshot_is_damaged(autojump_clock, kind):
    log = Lines()
    async with MemoryCluster(1, log=log.logger, wal_segment_bytes=8192, **SETTINGS) as cluster:
        (member,) = cluster.members
        for number in range(KEYS):
            await member.client.put(f"{number}", b"v" * 1000)
        await member.stop()
        path = damage_segment(member, 1, kind)
        stopped = StoppedMember(
            data_dir=member.config.data_dir, wal_dir=None, filesystem=member.filesystem, log=null_logger()
        )
        assert stopped.read_log().last_index > KEYS
        await member.start()
        assert len((await member.client.get("", prefix=True)).kvs) == KEYS
        [warning] = log.having("recovery does not need")
        assert warning["level"] == "warn"
        assert str(path) in warning["damage"]
