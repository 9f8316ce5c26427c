"""The real and the in-memory file system behave the same for the operations that the WAL uses."""

import errno
import os
import stat
import subprocess
import sys
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.storage.descriptors import replace_syncs
from trioetcd.storage.disk.filesystem import (
    DirectoryInUse,
    DiskFailure,
    FileSystem,
    OsFile,
    OsFileSystem,
    UnsyncedFileSystem,
    lock_directory,
)
from trioetcd.testing.disk import MemoryFileSystem


@pytest.fixture(params=["os", "unsynced", "memory"])
def fs(request: pytest.FixtureRequest) -> FileSystem:
    return {"os": OsFileSystem, "unsynced": UnsyncedFileSystem, "memory": MemoryFileSystem}[request.param]()


def test_real_and_in_memory_file_systems_behave_the_same(fs: FileSystem, tmp_path: Path) -> None:
    directory = tmp_path / "a" / "b"
    assert fs.list_directory(directory) == []
    fs.make_directory(directory)
    fs.make_directory(directory)
    file = fs.create(directory / "x")
    file.preallocate(100)
    assert 0 <= file.written_size() <= 100
    file.write(90, b"y" * 20)
    file.sync()
    assert file.size() == file.written_size() == 110
    file.close()
    file.close()
    fs.sync_directory(directory)
    with pytest.raises(FileExistsError):
        fs.create(directory / "x")
    fs.create(directory / "w").close()
    fs.rename(directory / "x", directory / "w")
    assert fs.list_directory(directory) == ["w"]
    assert fs.open(directory / "w").read(80, 1000) == bytes(10) + b"y" * 20
    assert fs.open(directory / "w").read(200, 1) == b""
    assert fs.exists(directory / "w")
    fs.unlink(directory / "w")
    assert not fs.exists(directory / "w")
    for missing in (fs.open, fs.unlink):
        with pytest.raises(FileNotFoundError):
            missing(directory / "w")


def test_writes_to_a_preallocated_file_are_read_back(fs: FileSystem, tmp_path: Path) -> None:
    fs.make_directory(tmp_path)
    file = fs.create(tmp_path / "x")
    file.preallocate(200_000)
    content = bytearray(200_000)
    for offset, size in ((0, 1), (1, 10_000), (10_001, 0), (4095, 70_000), (199_999, 1)):
        data = bytes([offset % 251 + 1]) * size
        file.write(offset, data)
        content[offset : offset + size] = data
        assert file.read(0, 300_000) == content
    file.sync()
    file.close()
    assert fs.open(tmp_path / "x").read(0, 300_000) == content


def test_a_failed_fsync_raises_an_os_error() -> None:
    reader, writer = os.pipe()  # this cannot be synced
    os.close(reader)
    file = OsFile(writer)
    with pytest.raises(OSError, match="Invalid argument"):
        file.sync()
    file.close()


@pytest.mark.parametrize("wanted", ["left", "left/child"])
def test_a_directory_left_by_a_killed_process_is_made_durable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, wanted: str
) -> None:
    (tmp_path / "left").mkdir()
    fs, synced = OsFileSystem(), []
    monkeypatch.setattr(fs, "sync_directory", synced.append)
    fs.make_directory(tmp_path / wanted)
    assert tmp_path in synced


@pytest.mark.parametrize("code", [errno.EACCES, errno.EINVAL, errno.EROFS, errno.EIO])
def test_an_existing_directory_is_accepted_unless_syncing_its_parent_reveals_a_disk_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    fs = OsFileSystem()
    monkeypatch.setattr(fs, "sync_directory", Mock(side_effect=OSError(code, os.strerror(code))))
    with pytest.raises(OSError, match="Input/output error") if code == errno.EIO else nullcontext():
        fs.make_directory(tmp_path)


def test_files_and_directories_have_owner_only_permissions(tmp_path: Path) -> None:
    fs = OsFileSystem()
    fs.make_directory(tmp_path / "a" / "b")
    fs.create(tmp_path / "a" / "b" / "x").close()
    modes = [stat.S_IMODE((tmp_path / "a" / path).stat().st_mode) for path in ("", "b", "b/x")]
    assert modes == [0o700, 0o700, 0o600]


def test_locking_a_locked_directory_fails_and_reports_the_pid_of_the_holder(tmp_path: Path) -> None:
    holder = f"in use by process {os.getpid()}"
    with lock_directory(tmp_path), pytest.raises(DirectoryInUse, match=holder), OsFileSystem().lock(tmp_path):
        pass
    with lock_directory(tmp_path):
        pass


def test_the_directory_lock_is_released_when_the_holding_process_is_killed(tmp_path: Path) -> None:
    program = (
        "import sys, pathlib\n"
        "from trioetcd.storage.disk.filesystem import lock_directory\n"
        f"with lock_directory(pathlib.Path({str(tmp_path)!r})):\n"
        "    print('held', flush=True)\n"
        "    sys.stdin.read()\n"
    )
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"held\n"
        with pytest.raises(DirectoryInUse, match=f"process {process.pid}"), lock_directory(tmp_path):
            pass
        process.kill()
        process.wait()
        with lock_directory(tmp_path):
            assert (tmp_path / "lock").read_text() == f"{os.getpid()}\n"


def test_a_wal_directory_has_one_writer_and_may_be_a_data_directory(fs: FileSystem, tmp_path: Path) -> None:
    fs.make_directory(tmp_path)
    with fs.lock(tmp_path), fs.lock_wal(tmp_path), pytest.raises(DirectoryInUse), fs.lock_wal(tmp_path):
        pass
    with fs.lock_wal(tmp_path):
        pass


def test_a_reader_or_a_namesake_of_a_segment_does_not_prevent_the_wal_lock(tmp_path: Path) -> None:
    segment, namesake = tmp_path / "wal" / "0-0.wal", tmp_path / "0-0.wal"
    segment.parent.mkdir()
    segment.touch()
    with segment.open("rb"), namesake.open("wb"), OsFileSystem().lock_wal(segment.parent):
        assert list(segment.parent.iterdir()) == [segment]


def test_a_wal_can_be_used_where_directories_cannot_be_locked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fcntl.flock", Mock(side_effect=OSError(errno.ENOLCK, "No locks available")))
    with OsFileSystem().lock_wal(tmp_path / "wal"):
        assert (tmp_path / "wal").is_dir()


def test_a_disk_failure_message_suggests_a_fix() -> None:
    full = DiskFailure(Path("/wal"), "writing", OSError(errno.ENOSPC, "No space left on device"))
    assert str(full) == (
        "writing /wal failed: No space left on device; writes have stopped; "
        "free some space on its disk (`df -h /` shows it), without touching the member's own files, then start the "
        "member again"
    )
    assert "check the disk" in str(DiskFailure(Path("/wal"), "syncing", OSError(errno.EIO, "Input/output error")))


def test_disabling_fsync_skips_both_file_and_directory_fsyncs(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    synced: list[int] = []
    replace_syncs(monkeypatch, synced.append)
    for fs, expected in ((UnsyncedFileSystem(), 0), (OsFileSystem(), 2)):
        synced.clear()
        file = fs.create(tmp_path / str(expected))
        file.sync()
        file.close()
        fs.sync_directory(tmp_path)
        assert len(synced) == expected


def test_free_space_is_what_an_unprivileged_user_can_allocate(tmp_path, monkeypatch):
    assert 0 < OsFileSystem().free_bytes(tmp_path) <= os.statvfs(tmp_path).f_blocks * os.statvfs(tmp_path).f_frsize
    for blocks, expected in [(100, 7 * 512), (0, None)]:
        status = os.statvfs_result((4096, 512, blocks, 10, 7, 0, 0, 0, 0, 255))
        monkeypatch.setattr(os, "statvfs", lambda _path, status=status: status)
        assert OsFileSystem().free_bytes(tmp_path) == expected


def test_a_parent_that_another_process_creates_at_the_same_time_is_used(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    create = os.mkdir

    def create_second(path: Path, mode: int) -> None:
        create(path, mode)
        create(path, mode)

    monkeypatch.setattr(os, "mkdir", create_second)
    OsFileSystem().make_directory(tmp_path / "shared" / "m1")
    assert (tmp_path / "shared" / "m1").is_dir()
    monkeypatch.undo()
    (tmp_path / "file").touch()
    with pytest.raises(FileExistsError):
        OsFileSystem().make_directory(tmp_path / "file")
