"""An embedded member completes a pending restore, as `trioetcd serve` does."""

import logging
import threading
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.client.flavors import FLAVORS
from tests.embed.flavors import EMBED
from trioetcd.api import messages as m
from trioetcd.client import Client
from trioetcd.embed import StartRefused, embed
from trioetcd.startup.restore import pending_restore
from trioetcd.startup.restore.pending_restore import leave_snapshot
from trioetcd.storage.disk.filesystem import OsFileSystem

FAST = {"heartbeat_interval": 20, "election_timeout": 200, "strict_reconfig_check": False}
FIRST: dict[str, Any] = {"name": "a", "listen_peer_urls": "unix://a:1", "listen_client_urls": "unix://a:2", **FAST}
SECOND: dict[str, Any] = {"name": "b", "listen_peer_urls": "unix://b:1", "join": ["unix://a:2"], **FAST}
SNAPSHOT = Path("backup.snap")


@pytest.fixture(autouse=True)
def _short_socket_paths(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


async def save_and_write(client: Client) -> None:
    await client.put("k", "saved")
    async with client.snapshot() as chunks:
        await trio.Path(SNAPSHOT).write_bytes(b"".join([chunk async for chunk in chunks]))
    await client.put("k", "later")


def leave(*directories: str) -> None:
    for directory in directories:
        leave_snapshot(SNAPSHOT, Path(directory), OsFileSystem(), listing="", check_hash=True)


async def prepare() -> None:
    async with embed("data") as client:
        await save_and_write(client)
    leave("data")


@pytest.mark.parametrize("flavor", FLAVORS)
def test_the_next_start_restores_once_and_keeps_the_former_data(flavor: str, caplog: pytest.LogCaptureFixture) -> None:
    async def test() -> None:
        async with EMBED[flavor]("data") as client:
            assert await client.get_value("k") == b"saved"
            await client.put("k", "new")
        async with EMBED[flavor]("data") as client:
            assert await client.get_value("k") == b"new"

    trio.run(prepare)
    with caplog.at_level(logging.WARNING, logger="trioetcd"):
        FLAVORS[flavor].run(test)
    assert caplog.text.count("restored the snapshot; the former data is kept") == 1
    assert Path("data/before-restore/member").is_dir()


async def test_a_member_that_had_joined_restarts_with_the_same_settings() -> None:
    async with embed("a", **FIRST) as a, embed("b", **SECOND):
        await save_and_write(a)
    leave("a", "b")
    for _ in range(2):
        async with embed("a", wait_ready=False, **FIRST), embed("b", **SECOND) as b:
            assert await b.get_value("k") == b"saved"
            assert sorted(one.name for one in (await b.member_list()).members) == ["a", "b"]


async def test_a_restored_cluster_of_one_still_cannot_join_another() -> None:
    await prepare()
    async with embed("data"):
        pass
    with pytest.raises(StartRefused, match="cannot join another one"):
        async with embed("data", join=["unix://b:2"], listen_peer_urls="unix://a:1"):
            pass


async def test_a_member_that_was_restored_alone_cannot_join_another_cluster_after_growing() -> None:
    async with embed("a", **FIRST) as a:
        await save_and_write(a)
    leave("a")
    async with embed("a", **FIRST), embed("b", **SECOND):
        pass
    with pytest.raises(StartRefused, match="cannot join another one"):
        async with embed("a", join=["unix://c:2"], wait_ready=False, **FIRST):
            pass


async def test_the_only_voter_of_a_restored_cluster_cannot_join_another() -> None:
    async with embed("a", **FIRST) as a:
        await save_and_write(a)
    leave("a")
    async with embed("a", **FIRST) as a:
        await a.call(m.MemberAddRequest(peerURLs=["unix://b:1"], isLearner=True))
    with pytest.raises(StartRefused, match="cannot join another one"):
        async with embed("a", join=["unix://c:2"], **FIRST) as a:
            await a.put("k", "written beside the cluster that it was told to join")


async def test_a_member_that_had_joined_and_is_restored_alone_is_told_to_leave_out_join() -> None:
    async with embed("a", **FIRST) as a, embed("b", **SECOND):
        await save_and_write(a)
    leave_snapshot(SNAPSHOT, Path("b"), OsFileSystem(), listing="b=unix://b:1", check_hash=True)
    with pytest.raises(StartRefused, match="To keep this data, restart with the original settings but without join="):
        async with embed("b", **SECOND):
            pass
    async with embed("b", **SECOND | {"join": ()}) as b:
        assert await b.get_value("k") == b"saved"


async def test_the_host_runs_during_a_restore_and_can_cancel_it(monkeypatch: pytest.MonkeyPatch) -> None:
    await prepare()
    scope, original = trio.CancelScope(), pending_restore.import_source

    def cancel_and_import(*arguments: Any, **options: Any) -> None:
        assert threading.current_thread() is not threading.main_thread()
        trio.from_thread.run_sync(scope.cancel)
        original(*arguments, **options)

    with monkeypatch.context() as patch, scope:
        patch.setattr(pending_restore, "import_source", cancel_and_import)
        async with embed("data"):
            pass
    assert scope.cancelled_caught
    assert await trio.Path("data/restore-in-progress/snapshot").exists()
    async with embed("data") as client:
        assert await client.get_value("k") == b"saved"


async def test_a_damaged_snapshot_is_refused_and_the_restore_can_be_cancelled() -> None:
    await prepare()
    await trio.Path("data/restore-in-progress/snapshot").write_bytes(b"damaged")
    with pytest.raises(StartRefused, match=r"cannot restore the snapshot in .* To cancel the restore, run `rm -r "):
        async with embed("data"):
            pass
    await trio.run_process(["rm", "-r", "data/restore-in-progress"])
    async with embed("data") as client:
        assert await client.get_value("k") == b"later"


async def test_a_second_worker_is_told_how_to_share_the_directory() -> None:
    await prepare()
    with OsFileSystem().lock(Path("data")), pytest.raises(StartRefused, match="to share it between workers"):
        async with embed("data"):
            pass
