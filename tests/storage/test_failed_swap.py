"""A directory sync that fails while a snapshot is installed stops the member, and a restart recovers."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from trioetcd.log import null_logger
from trioetcd.storage.engine.folder import LevelEngineFolder
from trioetcd.storage.filesystem import DiskFailure, OsFileSystem
from trioetcd.testing.cluster import MemoryCluster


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
