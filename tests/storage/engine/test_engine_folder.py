"""Receiving engines: concurrent transfers, and cleanup of abandoned ones."""

import errno
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Any

import pytest

from trioetcd.log import null_logger
from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.storage.engine import EngineClosed
from trioetcd.storage.engine.folder import LevelEngineFolder
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.engine.transfer import write_engine
from trioetcd.testing.disk import MemoryFileSystem
from trioetcd.testing.engines import MemoryEngineFolder


@pytest.fixture
def folder(tmp_path: Path) -> LevelEngineFolder:
    return LevelEngineFolder(directory=tmp_path, filesystem=OsFileSystem(), log=null_logger())


def stream_of(value: bytes) -> list[bytes]:
    engine = MemoryEngine()
    engine.write([(b"key", value)])
    return list(write_engine(engine))


@pytest.mark.parametrize("second", [7, 8])
def test_concurrent_snapshot_transfers_do_not_interfere(folder: LevelEngineFolder, second: int) -> None:
    early, late = folder.receive(7), folder.receive(second)
    head, *rest = stream_of(b"state")
    early.feed(head)
    late.feed(head)
    for piece in rest:
        early.feed(piece)
    early.finish()
    late.abort()
    assert folder.has_received(7)
    folder.swap_in(7)
    engine = folder.open(create=False)
    assert engine.get(b"key") == b"state"
    engine.close()


def test_a_snapshot_received_twice_can_still_be_installed(folder: LevelEngineFolder) -> None:
    receivers = [folder.receive(7), folder.receive(7)]
    for receiver in receivers:
        for piece in stream_of(b"state"):
            receiver.feed(piece)
        receiver.finish()
    folder.swap_in(7)
    engine = folder.open(create=False)
    assert engine.get(b"key") == b"state"
    engine.close()


@pytest.mark.parametrize("operation", ["rename", "sync_directory"])
def test_a_repeated_transfer_waits_until_the_name_of_the_first_is_durable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, operation: str
) -> None:
    filesystem = OsFileSystem()
    folder = LevelEngineFolder(directory=tmp_path, filesystem=filesystem, log=null_logger())
    first, second = folder.receive(7), folder.receive(7)
    for receiver in (first, second):
        receiver.feed(b"".join(stream_of(b"state")))
    repeated = []

    def finish_the_second_meanwhile(*paths: Path) -> None:
        monkeypatch.undo()
        repeated.append(pool.submit(second.finish))
        assert not wait(repeated, 0.5).done, "the second transfer finished before the snapshot's name was durable"
        getattr(filesystem, operation)(*paths)

    with ThreadPoolExecutor(1) as pool:
        monkeypatch.setattr(filesystem, operation, finish_the_second_meanwhile)
        first.finish()
        repeated[0].result()
    assert filesystem.list_directory(tmp_path) == ["db.snap-0000000000000007"]


def test_startup_removes_files_left_by_snapshot_transfers(folder: LevelEngineFolder, tmp_path: Path) -> None:
    folder.open(create=True).close()
    whole = folder.receive(7)
    for piece in stream_of(b"state"):
        whole.feed(piece)
    whole.finish()
    folder.receive(8).feed(stream_of(b"state")[0])
    (tmp_path / "db.old").mkdir()
    folder.discard_received()
    assert [path.name for path in tmp_path.iterdir()] == ["db"]


def receive_whole(folder: LevelEngineFolder, index: int) -> None:
    receiver = folder.receive(index)
    for piece in stream_of(b"%d" % index):
        receiver.feed(piece)
    receiver.finish()


def test_received_snapshots_are_removed_once_superseded(folder: LevelEngineFolder, tmp_path: Path) -> None:
    folder.open(create=True).close()
    for index in (7, 8, 9, 10):
        receive_whole(folder, index)
    coming = folder.receive(6)
    coming.feed(stream_of(b"state")[0])
    folder.swap_in(9)
    names = ["db", "db.snap-0000000000000006.5", "db.snap-000000000000000a"]
    assert sorted(path.name for path in tmp_path.iterdir()) == names, (
        "installing a snapshot must remove older snapshots, and keep newer and partially received ones"
    )
    folder.discard_passed(9)
    assert sorted(path.name for path in tmp_path.iterdir()) == names
    folder.discard_passed(10)
    coming.abort()
    assert [path.name for path in tmp_path.iterdir()] == ["db"]
    engine = folder.open(create=False)
    assert engine.get(b"key") == b"9"
    engine.close()


def test_sending_a_snapshot_fails_if_the_database_is_closed_meanwhile(folder: LevelEngineFolder) -> None:
    engine = folder.open(create=True)
    engine.write([(b"%d" % number, bytes(40_000)) for number in range(4)])
    view = engine.view()
    pieces = write_engine(view)
    assert [len(next(pieces)) > 0 for _ in range(2)]
    engine.close()
    with pytest.raises(EngineClosed, match="was closed during a read"):
        list(pieces)
    view.close()


class FixedDirectories(OsFileSystem):
    """A file system on which directories with the given names cannot be renamed."""

    def __init__(self, number: int, *names: str) -> None:
        self.number = number
        self.names = names

    def rename(self, source: Path, target: Path, /) -> None:
        if source.name in self.names:
            raise OSError(self.number, os.strerror(self.number), str(source))
        super().rename(source, target)


def value_in_use(folder: LevelEngineFolder) -> bytes | None:
    engine = folder.open(create=False)
    try:
        return engine.get(b"key")
    finally:
        engine.close()


@pytest.mark.parametrize("number", [errno.EXDEV, errno.EBUSY])
@pytest.mark.parametrize("names", [["db"], ["db.snap-0000000000000007"], ["db", "db.snap-0000000000000007"]])
def test_a_snapshot_is_installed_even_if_directories_cannot_be_renamed(
    tmp_path: Path, number: int, names: list[str]
) -> None:
    folder = LevelEngineFolder(directory=tmp_path, filesystem=FixedDirectories(number, *names), log=null_logger())
    engine = folder.open(create=True)
    engine.write([(b"key", b"of before")])
    engine.close()
    receive_whole(folder, 7)
    folder.swap_in(7)
    assert value_in_use(folder) == b"7"
    assert [path.name for path in tmp_path.iterdir()] == ["db"]


def test_a_snapshot_is_installed_behind_a_symlink_to_another_disk(folder: LevelEngineFolder, tmp_path: Path) -> None:
    (tmp_path / "disk").mkdir()
    (tmp_path / "db").symlink_to(tmp_path / "disk")
    folder.open(create=True).close()
    receive_whole(folder, 7)
    folder.swap_in(7)
    folder.discard_received()
    assert value_in_use(folder) == b"7"
    assert (tmp_path / "db").readlink() == tmp_path / "disk"


def test_a_symlink_that_an_earlier_release_renamed_is_discarded(folder: LevelEngineFolder, tmp_path: Path) -> None:
    (tmp_path / "disk").mkdir()
    (tmp_path / "db.old").symlink_to(tmp_path / "disk")
    folder.discard_received()
    assert [path.name for path in tmp_path.iterdir()] == ["disk"]


def test_a_file_by_file_snapshot_installation_completes_after_a_crash_at_any_step(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps = {name: getattr(Path, name) for name in ("unlink", "hardlink_to")}
    crash_at = left = 0

    def step(name: str) -> Callable[..., None]:
        def run(self: Path, *args: Any, **kwargs: Any) -> None:
            nonlocal left
            if "db" in self.parts[-2]:
                left -= 1
                if left == 0:
                    raise KeyboardInterrupt
            steps[name](self, *args, **kwargs)

        return run

    is_through = False
    while not is_through:
        crash_at += 1
        directory = tmp_path / str(crash_at)
        directory.mkdir()
        filesystem = FixedDirectories(errno.EXDEV, "db")
        folder = LevelEngineFolder(directory=directory, filesystem=filesystem, log=null_logger())
        folder.open(create=True).close()
        receive_whole(folder, 7)
        with monkeypatch.context() as patch:
            for name in steps:
                patch.setattr(Path, name, step(name))
            left = crash_at
            try:
                folder.swap_in(7)
                is_through = True
            except KeyboardInterrupt:
                pass
        if folder.has_received(7):
            folder.swap_in(7)
        assert value_in_use(folder) == b"7", crash_at
    assert crash_at > 10


OVERLAY = """
import sys
from contextlib import closing
from pathlib import Path
from random import Random
from tests.storage.engine.test_engine_folder import (
    LevelEngineFolder, OsFileSystem, null_logger, receive_whole, value_in_use
)
folder = LevelEngineFolder(directory=Path(sys.argv[1]), filesystem=OsFileSystem(), log=null_logger())
assert value_in_use(folder) == b"of the image"
try:
    OsFileSystem().rename(Path(sys.argv[1], "db"), Path(sys.argv[1], "other"))
except OSError as error:
    print(error.errno)
folder.swap_in(6)
assert value_in_use(folder) == b"6"
receive_whole(folder, 7)
folder.swap_in(7)
assert value_in_use(folder) == b"7"
"""


@pytest.mark.process
def test_a_snapshot_can_be_installed_on_overlayfs(tmp_path: Path) -> None:
    """The active directories are in the lower overlayfs layer, as when a container image includes a data directory."""
    for name in ("lower", "upper", "work", "merged"):
        (tmp_path / name).mkdir()
    folder = LevelEngineFolder(directory=tmp_path / "lower", filesystem=OsFileSystem(), log=null_logger())
    engine = folder.open(create=True)
    engine.write([(b"key", b"of the image")])
    engine.close()
    receive_whole(folder, 6)
    mount = "mount -t overlay overlay -o lowerdir=lower,upperdir=upper,workdir=work,userxattr merged"
    in_namespace = ["unshare", "--map-root-user", "--mount", "sh", "-c"]
    if shutil.which("unshare") is None or subprocess.run([*in_namespace, mount], cwd=tmp_path, check=False).returncode:
        pytest.skip("this machine does not allow mounting overlayfs")
    repository = Path(__file__).resolve().parents[3]
    command = f'{mount} && merged="$PWD/merged" && cd "$1" && exec "$2" -c "$3" "$merged"'
    done = subprocess.run(
        [*in_namespace, command, "sh", repository, sys.executable, OVERLAY],
        cwd=tmp_path,
        check=True,
        stdout=-1,
        text=True,
    )
    assert done.stdout == f"{errno.EXDEV}\n", "expected renaming a directory on overlayfs to fail with EXDEV"


@pytest.mark.parametrize("is_simulated", [False, True])
def test_the_first_snapshot_received_for_a_raft_index_is_kept(tmp_path: Path, is_simulated: bool) -> None:
    """Two snapshots of one index can differ in their compacted history, and the first may already have been scanned."""
    if is_simulated:
        filesystem = MemoryFileSystem()
        filesystem.make_directory(tmp_path)
        folder = MemoryEngineFolder(filesystem=filesystem, directory=tmp_path, random=Random(0))
    else:
        folder = LevelEngineFolder(directory=tmp_path, filesystem=OsFileSystem(), log=null_logger())
    for value in (b"first", b"second"):
        receiver = folder.receive(7)
        receiver.feed(b"".join(stream_of(value)))
        receiver.finish()
    folder.swap_in(7)
    with closing(folder.open(create=False)) as engine:
        assert {value for _, value in engine.range(b"", None)} == {b"first"}
