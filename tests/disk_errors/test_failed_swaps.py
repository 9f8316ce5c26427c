"""A member never continues with its old database after it has accepted a snapshot."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest
import trio
from trio.testing import MockClock

from tests.disk_errors.faults import Fault, check_each_fault, each_error
from tests.disk_errors.members import KEYS, SETTINGS, is_explained, message_of, simulate, use_real_files, write_keys
from tests.tools.standby.rig import open_pair, write_and_compact
from trioetcd.client.blocks import background
from trioetcd.log import null_logger
from trioetcd.storage.disk.filesystem import DiskFailure, OsFileSystem
from trioetcd.storage.engine import EngineDamage, LevelEngine, leveldb
from trioetcd.storage.engine.folder import LevelEngineFolder
from trioetcd.storage.engine.staged_values import PREFIX
from trioetcd.storage.engine.transfer import write_pairs
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember


@asynccontextmanager
async def one_member_behind(root: Path | None = None) -> AsyncIterator[tuple[MemoryCluster, MemoryMember]]:
    """Provide a cluster with a member that has an old value, and that needs a snapshot as soon as it is reconnected."""
    async with MemoryCluster(3, start=False, data_dir=(root or Path("/")) / "data", **SETTINGS) as cluster:
        *_, behind = cluster.members
        behind.may_fail = True
        if root is not None:
            use_real_files(behind)
        await cluster.start_all()
        await cluster.members[0].client.put(min(KEYS), "old")
        await cluster.wait_converged()
        cluster.isolate(behind)
        await cluster.wait_leader()
        await write_keys(cluster.members[0].client)
        yield cluster, behind


async def wait_installed_or_down(member: MemoryMember) -> None:
    with trio.fail_after(60):
        while not member.is_down:
            parts = member.parts if member.is_running else None
            if parts and parts.machine.store.revision > len(KEYS) and not parts.snapshotter.is_installing:
                return
            await trio.sleep(0.05)


async def assert_right_after_restart(cluster: MemoryCluster, member: MemoryMember) -> None:
    await cluster.members[0].client.put("later", "new")
    if member.is_running:
        await member.client.get("later")
        await member.stop()
    await member.start()
    found = (await member.client.get("", prefix=True)).kvs
    assert {one.key: one.value for one in found} == KEYS | {b"later": b"new"}


@each_error
@pytest.mark.parametrize("is_linked", [False, True], ids=["renamed", "refilled"])
def test_a_swap(root: Path, is_linked: bool, number: int) -> None:
    if is_linked:
        for name in ("data/member", "other-disk"):
            (root / name).mkdir(parents=True)
        (root / "data/member/db").symlink_to(root / "other-disk")

    async def check(fault: Fault) -> None:
        async with one_member_behind(root) as (cluster, behind):
            old = behind.parts.machine.engine.base
            with fault.armed():
                cluster.heal()
                await wait_installed_or_down(behind)
            assert behind.failure is None or is_explained(message_of(behind.failure), fault), behind.failure
            assert fault.query or behind.parts.machine.engine.base is not old, "no snapshot was installed"
            await assert_right_after_restart(cluster, behind)

    check_each_fault(root, number, lambda fault: simulate(partial(check, fault)))


@each_error
@pytest.mark.parametrize("is_linked", [False, True], ids=["renamed", "refilled"])
def test_the_files_of_a_swap(root: Path, is_linked: bool, number: int) -> None:
    """This needs no cluster, and does without the check of the index. A repeated swap is what a restart does."""
    folder = LevelEngineFolder(directory=root, filesystem=OsFileSystem(), log=null_logger())
    if is_linked:
        (root / "other-disk").mkdir()
        (root / "db").symlink_to("other-disk")
    with closing(folder.open(create=True)) as engine:
        engine.write([(b"key", b"old")], sync=True)
    receiver = folder.receive(7)
    receiver.feed(b"".join(write_pairs([(b"key", b"new")])))
    receiver.finish()

    def swap() -> bytes | None:
        folder.swap_in(7)
        with closing(folder.open(create=False)) as engine:
            return engine.get(b"key")

    check_each_fault(root, number, partial(check_read, swap, b"new"))


def check_read(read: Callable[[], bytes | None], expected: bytes, fault: Fault) -> None:
    try:
        with fault.armed():
            outcome = read()
    except (DiskFailure, EngineDamage) as error:
        outcome = str(error)
    assert outcome == expected or is_explained(outcome, fault), outcome
    assert read() == expected


async def test_a_member_stops_if_a_swap_leaves_the_old_database(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with one_member_behind() as (cluster, behind):
        with monkeypatch.context() as patched:
            patched.setattr(behind.engines, "swap_in", lambda _: None)
            cluster.heal()
            await wait_installed_or_down(behind)
        assert behind.failure is not None
        assert "after installing a snapshot at" in message_of(behind.failure)
        await assert_right_after_restart(cluster, behind)


async def test_a_standby_stops_if_a_resync_leaves_the_old_database(
    autojump_clock: MockClock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The old and the new database are at the same index."""
    async with open_pair(tmp_path) as pair:
        (member,) = pair.standby.members
        member.may_fail = True
        await write_and_compact(pair.source_client)
        with monkeypatch.context() as patched, trio.fail_after(60):
            patched.setattr(member.engines, "swap_in", lambda _: None)
            async with background() as nursery:
                nursery.start_soon(pair.follow)
                await member.wait_ended()
        assert "old data after a resync" in message_of(member.failure)
        await member.start()
        async with pair.following():
            await pair.source_client.put("later", "new")


async def test_the_received_database_is_kept_while_a_failed_swap_stops_the_member(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The task that discards passed snapshots gets its turn between the error and the cancellation."""
    async with one_member_behind() as (cluster, behind):
        snapshotter = behind.parts.snapshotter
        install = snapshotter.install

        def fail(_: int) -> None:
            raise DiskFailure(Path("db"), "installing a snapshot in", OSError("a test"))

        async def install_and_linger(metadata: object, on_loaded: Callable[[], None]) -> None:
            try:
                await install(metadata, on_loaded)
            finally:
                snapshotter._wanted.set()  # as the start of another transfer does
                await trio.sleep(0.01)

        with monkeypatch.context() as patched:
            patched.setattr(behind.engines, "swap_in", fail)
            patched.setattr(snapshotter, "install", install_and_linger)
            cluster.heal()
            await wait_installed_or_down(behind)
        assert "a test" in message_of(behind.failure)
        await assert_right_after_restart(cluster, behind)


@each_error
def test_opening_a_database_with_staged_values(root: Path, number: int) -> None:
    """These values, the chunks of a standby's resync, are in files of their own."""
    with closing(LevelEngine.open(root / "db", create=True)) as engine:
        engine.write([(PREFIX + b"1", b"chunk")], sync=True)

    def read() -> bytes | None:
        with closing(folder.open(create=False)) as engine:
            return engine.get(PREFIX + b"1")

    folder = LevelEngineFolder(directory=root, filesystem=OsFileSystem(), log=null_logger())
    check_each_fault(root, number, partial(check_read, read, b"chunk"))


@pytest.mark.parametrize("size_bytes", [1, 100_000])
def test_a_log_that_leveldb_overlooks_is_kept(root: Path, size_bytes: int) -> None:
    """After a failed `readdir`, LevelDB sees an empty directory, replays nothing, and then deletes the log."""
    pairs = [(b"a", bytes(size_bytes)), (b"b", b"2")]
    with closing(LevelEngine.open(root / "db", create=True)) as engine:
        for pair in pairs:
            engine.write([pair], sync=True)
    open_database = leveldb.plyvel.DB

    def overlook_logs(path: str, **options: object) -> object:
        for log in Path(path).glob("*.log"):
            log.unlink()
        return open_database(path, **options)

    with patch.object(leveldb.plyvel, "DB", overlook_logs), pytest.raises(OSError, match="could not list"):
        LevelEngine.open(root / "db", create=False).close()
    with closing(LevelEngine.open(root / "db", create=False)) as engine:
        assert list(engine.range(b"", None)) == pairs
