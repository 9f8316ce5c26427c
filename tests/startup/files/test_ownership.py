"""The data directory is marked as trioetcd's, and another program's directory is rejected."""

from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest

from trioetcd.config import LogConfig, StartRefused
from trioetcd.log import make_logger, null_logger, open_sink
from trioetcd.startup.files.ownership import FORMAT, OWN_NAME, OWNER_FILE, check_owner, owner_of, write_owner
from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.testing.disk import CrashMode, MemoryFileSystem


def test_a_new_data_directory_gets_an_ownership_marker(tmp_path: Path) -> None:
    filesystem, data_dir = OsFileSystem(), tmp_path / "data"
    check_owner(filesystem, data_dir, null_logger())
    filesystem.make_directory(data_dir)
    check_owner(filesystem, data_dir, null_logger())
    assert owner_of(filesystem, data_dir) is None
    write_owner(filesystem, data_dir)
    assert owner_of(filesystem, data_dir) == OWN_NAME
    write_owner(filesystem, data_dir)  # every start repeats it
    check_owner(filesystem, data_dir, null_logger())


@pytest.mark.parametrize("mode", CrashMode)
def test_a_power_loss_while_the_marker_is_written_does_not_prevent_the_next_start(mode: CrashMode) -> None:
    filesystem, data_dir, images = MemoryFileSystem(), Path("/data"), []
    filesystem.make_directory(data_dir)
    filesystem.before_operation = lambda _: images.extend(filesystem.clone() for _ in range(20))
    write_owner(filesystem, data_dir)
    for seed, image in enumerate(images):
        image.crash(Random(seed), mode)
        log = Mock()
        check_owner(image, data_dir, log)
        log.warning.assert_not_called()
        write_owner(image, data_dir)
        assert image.list_directory(data_dir) == [OWNER_FILE]
        assert image.content(data_dir / OWNER_FILE) == FORMAT


@pytest.mark.parametrize(
    ("path", "content", "words"),
    [
        ("member/snap/db", b"", "data directory of etcd"),
        ("member/wal/0000000000000000-0000000000000000.wal", b"", "data directory of etcd"),
        ("PG_VERSION", b"15\n", "data directory of PostgreSQL"),
        ("trioetcd-format", b"trioetcd data directory, format 9\n", "format 9"),
    ],
)
def test_a_data_directory_of_another_program_is_rejected(tmp_path: Path, path: str, content: bytes, words: str) -> None:
    (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / path).write_bytes(content)
    with pytest.raises(StartRefused, match=words) as refusal:
        check_owner(OsFileSystem(), tmp_path, null_logger())
    assert str(tmp_path) in str(refusal.value)


def test_a_data_directory_with_lost_and_found_or_unrelated_files_is_accepted(tmp_path: Path) -> None:
    """The root of a new file system has a lost+found, and operators leave notes."""
    (tmp_path / "lost+found").mkdir()
    (tmp_path / "member" / "lost+found").mkdir(parents=True)
    log_path = tmp_path.with_suffix(".log")
    log = make_logger(LogConfig(), sink=open_sink([str(log_path)]))
    check_owner(OsFileSystem(), tmp_path, log)
    assert log_path.read_text() == ""
    (tmp_path / "notes.txt").write_text("mine")
    check_owner(OsFileSystem(), tmp_path, log)
    assert "['notes.txt']" in log_path.read_text().replace('"', "'")
