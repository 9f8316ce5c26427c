"""File systems that lack some operations."""

import errno
import os
from contextlib import closing
from pathlib import Path

import pytest

from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.storage.engine.leveldb import LevelEngine


def failing(number: int):
    def fail(*_: object) -> None:
        raise OSError(number, os.strerror(number))

    return fail


@pytest.mark.parametrize("number", [errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS])
def test_preallocation_works_without_support_for_fallocate_or_sparse_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    with closing(OsFileSystem().create(tmp_path / "file")) as file, monkeypatch.context() as patch:
        patch.setattr(os, "posix_fallocate", failing(number), raising=False)
        patch.setattr(os, "lseek", failing(number))
        file.write(0, b"data")
        file.preallocate(8)
        file.preallocate(2)
        assert (file.read(0, 100), file.written_size()) == (b"data\0\0\0\0", 8)


def test_preallocation_raises_if_the_disk_is_full(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "posix_fallocate", failing(errno.ENOSPC), raising=False)
    with closing(OsFileSystem().create(tmp_path / "file")) as file, pytest.raises(OSError, match="No space"):
        file.preallocate(8)


@pytest.mark.parametrize("number", [errno.EPERM, errno.EOPNOTSUPP])
def test_a_database_opens_even_if_chmod_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int) -> None:
    monkeypatch.setattr(Path, "chmod", failing(number))
    with closing(LevelEngine.open(tmp_path / "db", create=True)) as engine:
        assert engine.get(b"key") is None


def test_the_written_size_is_found_if_the_end_of_a_file_counts_as_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Older releases of gVisor do that."""
    offsets = iter([0, 4, 4, 4])
    with closing(OsFileSystem().create(tmp_path / "file")) as file, monkeypatch.context() as patch:
        file.write(0, b"data")
        patch.setattr(os, "lseek", lambda *_: next(offsets))
        assert file.written_size() == 4
