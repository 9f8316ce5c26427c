"""The queries of `trioetcd.util.file_checks` agree with the standard library, except that they raise errors."""

import errno
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from trioetcd.util import file_checks

QUERIES: dict[Callable[[Path], object], Callable[[Path], object]] = {
    file_checks.exists: Path.exists,
    file_checks.is_directory: Path.is_dir,
    file_checks.is_file: Path.is_file,
    file_checks.is_socket: Path.is_socket,
    file_checks.is_symlink: Path.is_symlink,
    file_checks.is_mount: os.path.ismount,
    file_checks.real_path: Path.resolve,
    partial(file_checks.matching, pattern="*.wal"): lambda path: sorted(path.glob("*.wal")),
}
NAMES = ("/", "folder", "folder/a.wal", "folder/a.wal/below", "missing", "missing/deeper/../x", "link", "link/new")


def test_answers_are_those_of_the_standard_library(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("folder").mkdir()
    for name in ("b.wal", "a.wal", "a.WAL", "a.wal.broken"):
        Path("folder", name).touch()
    Path("link").symlink_to("folder")
    Path("dangling").symlink_to("link/gone")
    for path in map(Path, (*NAMES, "dangling", "dangling/below", "missing/../link")):
        assert [query(path) for query in QUERIES] == [standard(path) for standard in QUERIES.values()], path
    assert not file_checks.exists(Path("null\0"))


def test_a_doubled_leading_slash_leads_to_the_same_real_path(tmp_path: Path) -> None:
    """`$ROOT/data` is spelled like this if ROOT is `/`, and callers compare the results."""
    (tmp_path / "link").symlink_to(f"/{tmp_path}/data")
    for path in (Path(f"/{tmp_path}/data"), tmp_path / "link"):
        assert file_checks.real_path(path) == tmp_path.resolve() / "data"


@pytest.mark.parametrize("number", [errno.EIO, errno.ESTALE, errno.EACCES, errno.ELOOP], ids=errno.errorcode.get)
def test_an_error_is_raised(tmp_path: Path, number: int) -> None:
    def fail(*_: object, **__: object) -> None:
        raise OSError(number, os.strerror(number))

    with pytest.MonkeyPatch.context() as patch:
        for name in ("stat", "lstat", "listdir"):
            patch.setattr(os, name, fail)
        for query in QUERIES:
            with pytest.raises(OSError, match=os.strerror(number)):
                query(tmp_path)
