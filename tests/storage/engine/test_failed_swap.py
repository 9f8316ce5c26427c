"""A directory sync that fails while a snapshot is installed stops the member, and a restart recovers."""

import errno
import os
from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest
import trio
from trio.testing import MockClock

from trioetcd.log import null_logger
from trioetcd.storage.disk.filesystem import DiskFailure, OsFileSystem
from trioetcd.storage.engine.folder import EngineFolder, LevelEngineFolder, Receiver
from trioetcd.storage.engine.transfer import write_pairs
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.disk import MemoryFileSystem
from trioetcd.testing.engines import MemoryEngineFolder


@pytest.mark.parametrize("failing", ["the swap", "the installed engine"])
async def test_a_failed_directory_fsync_during_snapshot_installation_stops_the_member(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock, failing: str
) -> None:
    sync_directory = OsFileSystem.sync_directory

    def sync_or_fail(self: OsFileSystem, path: Path) -> None:
        is_swapping = (tmp_path / "db.old").exists()
        if is_swapping if failing == "the swap" else path == tmp_path / "db":
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        sync_directory(self, path)

    async with MemoryCluster(3, start=False, snapshot_count=5, snapshot_catchup_entries=2) as cluster:
        first, second, behind = cluster.members
        behind.engines = LevelEngineFolder(directory=tmp_path, filesystem=OsFileSystem(), log=null_logger())
        behind.may_fail = True
        cluster.isolate(behind)
        async with trio.open_nursery() as nursery:
            for member in cluster.members:
                nursery.start_soon(member.start)
        for number in range(30):
            await first.client.put(f"key{number}", "value")
        with monkeypatch.context() as patch:
            patch.setattr(OsFileSystem, "sync_directory", sync_or_fail)
            cluster.heal()
            with trio.fail_after(60):
                await behind.wait_ended()
        assert pytest.RaisesGroup(
            pytest.RaisesExc(DiskFailure, match="Input/output error; writes have stopped"),
            flatten_subgroups=True,
            allow_unwrapped=True,
        ).matches(behind.failure), repr(behind.failure)
        await behind.start()
        await second.client.put("after", "value")
        await cluster.wait_converged()
        assert (await behind.client.get("", prefix=True, serializable=True)).count == 31
        assert OsFileSystem().list_directory(tmp_path) == ["db"]


class FailingSyncs(OsFileSystem):
    is_failing = False

    def sync_directory(self, path: Path, /) -> None:
        if self.is_failing:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        super().sync_directory(path)


@pytest.fixture(params=["LevelDB", "memory"])
def failing_folder(request: pytest.FixtureRequest, tmp_path: Path) -> tuple[EngineFolder, Callable[[int], None]]:
    """Return a folder with an active engine, and a function that makes its nth sync from now fail."""
    if request.param == "LevelDB":
        filesystem = FailingSyncs()
        folder = LevelEngineFolder(directory=tmp_path, filesystem=filesystem, log=null_logger())
        folder.open(create=True).close()
        return folder, lambda _: setattr(filesystem, "is_failing", True)
    memory = MemoryFileSystem()
    memory.make_directory(tmp_path)
    folder = MemoryEngineFolder(filesystem=memory, directory=tmp_path, random=Random(0))
    folder.open(create=True)
    return folder, lambda number: memory.fail_sync(after=number)


def start_receiving(folder: EngineFolder) -> Receiver:
    receiver = folder.receive(7)
    receiver.feed(b"".join(write_pairs([(b"key", b"value")])))
    return receiver


def test_a_failed_fsync_of_a_received_snapshots_name_is_fatal(failing_folder) -> None:
    """A repeated transfer would find the engine in place, and the WAL would then rely on a name that is not durable."""
    folder, fail = failing_folder
    receiver = start_receiving(folder)
    fail(2)  # the engine's contents are synced first
    with pytest.raises(DiskFailure):
        receiver.finish()


def test_a_swap_whose_fsync_failed_is_repeated_by_the_next_start(failing_folder) -> None:
    folder, fail = failing_folder
    start_receiving(folder).finish()
    fail(1)
    with pytest.raises((DiskFailure, OSError)):
        folder.swap_in(7)
    assert folder.has_received(7)
