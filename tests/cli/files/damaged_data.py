"""Data directories for tests of rescue commands, and ways to damage them."""

import shutil

import pytest

from trioetcd.api import messages as m
from trioetcd.log import null_logger
from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.storage.engine.folder import LevelEngineFolder
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.simulation import simulate

KEYS = 200


async def write_member(directory, copies, **settings):
    async with MemoryCluster(1, start=False, data_dir=directory, wal_segment_bytes=4096, **settings) as cluster:
        (member,) = cluster.members
        member.filesystem = OsFileSystem()
        member.engines = LevelEngineFolder(
            directory=directory / "member", filesystem=member.filesystem, log=null_logger()
        )
        for half in (range(KEYS // 2), range(KEYS // 2, KEYS)):
            await member.start()
            for number in half:
                await member.client.call(m.PutRequest(b"%03d" % number, b"value"))
            await member.stop()
            if not copies.exists():
                shutil.copytree(directory / "member/db", copies)


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    folder = tmp_path_factory.mktemp("rescue")
    simulate(write_member, folder / "data", folder / "half")
    return folder


@pytest.fixture
def data(written, tmp_path):
    return shutil.copytree(written / "data", tmp_path / "data")


@pytest.fixture
def lagging(data, written):
    """A member whose database lost its second half in a power failure, so that only the WAL has it."""
    shutil.rmtree(data / "member/db")
    shutil.copytree(written / "half", data / "member/db")
    return data


def segments(data):
    return sorted((data / "member/wal").glob("*.wal"))


def flip(path, offset):
    content = bytearray(path.read_bytes())
    content[offset] ^= 1
    path.write_bytes(content)
