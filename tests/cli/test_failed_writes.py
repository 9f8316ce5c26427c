"""A command that fails leaves existing files untouched, and nothing that could be mistaken for its result."""

import errno
import os
import shutil
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from trioetcd import client as etcd
from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.cli import main
from trioetcd.config import StartRefused
from trioetcd.log import null_logger
from trioetcd.startup.files.ownership import check_owner
from trioetcd.storage.disk.filesystem import OsFileSystem, lock_directory
from trioetcd.storage.engine.folder import LevelEngineFolder
from trioetcd.testing.server import MemoryServer


def run(*args: object) -> Result:
    return CliRunner().invoke(main, [*map(str, args)])


def tree(directory: Path) -> list[str]:
    return sorted(str(path.relative_to(directory)) for path in directory.rglob("*"))


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    with MemoryServer() as server:
        with server.connect() as client:
            client.put("a", "b")
        yield f"--endpoints={server.endpoints[0]}"


def test_a_failed_restore_removes_only_the_files_that_the_restore_created(
    file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise OSError("disk error")

    volumes = [tmp_path / "data", tmp_path / "wal"]
    for volume in volumes:
        (volume / "lost+found").mkdir(parents=True)
        (volume / "lost+found" / "#12").touch()
    command = ("utl", "snapshot", "restore", file, "--data-dir", volumes[0], "--wal-dir", volumes[1])
    with monkeypatch.context() as patch:
        patch.setattr("trioetcd.storage.wal.WriteAheadLog.save_snapshot", lambda *_, **__: fail())
        assert "disk error" in run(*command).output
    assert [tree(volume) for volume in volumes] == [["lost+found", "lost+found/#12"]] * 2
    assert run(*command).exit_code == 0


@pytest.mark.parametrize("still_running", [True, False])
def test_a_restore_does_not_delete_data_written_by_a_concurrent_restore(
    file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, still_running: bool
) -> None:
    data_dir = tmp_path / "data"
    with ExitStack() as winner:

        def lock_second(_: OsFileSystem, path: Path) -> object:
            (path / "member").mkdir()
            (path / "member" / "precious").touch()
            if still_running:
                winner.enter_context(lock_directory(path))
            return lock_directory(path)

        monkeypatch.setattr(OsFileSystem, "lock", lock_second)
        assert run("utl", "snapshot", "restore", file, "--data-dir", data_dir).exit_code == 1
    assert tree(data_dir) == ["lock", "member", "member/precious"]


def test_a_restore_does_not_delete_the_wal_of_a_concurrent_restore(
    file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    command, results = ("utl", "snapshot", "restore", file, "--wal-dir", tmp_path / "wal", "--data-dir"), {}
    swap_in = LevelEngineFolder.swap_in

    def restore_meanwhile(folder: LevelEngineFolder, index: int) -> None:
        monkeypatch.setattr(LevelEngineFolder, "swap_in", swap_in)
        results["second"] = run(*command, tmp_path / "second")
        swap_in(folder, index)

    monkeypatch.setattr(LevelEngineFolder, "swap_in", restore_meanwhile)
    assert run(*command, tmp_path / "first").exit_code == 0
    assert f"WAL directory {tmp_path / 'wal'} is in use" in results["second"].output
    assert run("check", tmp_path / "first", "--wal-dir", tmp_path / "wal").exit_code == 0


def test_a_member_refuses_to_start_on_a_data_dir_left_by_a_killed_restore(
    file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def kill(*_: object) -> None:
        shutil.copytree(tmp_path / "data", tmp_path / "killed")
        raise KeyboardInterrupt

    monkeypatch.setattr(LevelEngineFolder, "swap_in", kill)
    run("utl", "snapshot", "restore", file, "--data-dir", tmp_path / "data")
    with pytest.raises(StartRefused, match="did not finish"):
        check_owner(OsFileSystem(), tmp_path / "killed", null_logger())


@pytest.mark.parametrize("error", [KeyboardInterrupt(), etcd.Unavailable(Code.UNAVAILABLE, "connection lost")])
def test_an_interrupted_export_leaves_the_existing_output_file_unchanged(
    tmp_path: Path, endpoint: str, monkeypatch: pytest.MonkeyPatch, error: BaseException
) -> None:
    async def scan(*_: object, **__: object) -> AsyncIterator[m.KeyValue]:
        yield m.KeyValue(key=b"a", value=b"b")
        raise error

    monkeypatch.setattr(etcd.Client, "scan", scan)
    (tmp_path / "keys").write_text("previous")
    assert run("export", tmp_path / "keys", endpoint).exit_code
    assert (tmp_path / "keys").read_text() == "previous"
    assert tree(tmp_path) == ["keys"]


def test_writing_an_output_file_does_not_overwrite_an_existing_file_with_a_part_suffix(
    file: Path, tmp_path: Path, endpoint: str
) -> None:
    source = file.rename(tmp_path / "out.part")
    content = source.read_bytes()
    for command in (("utl", "export", source), ("snapshot", "save", endpoint), ("export", endpoint)):
        assert run(*command, tmp_path / "out").exit_code == 0
        assert source.read_bytes() == content


@pytest.mark.parametrize("command", [("snapshot", "save"), ("export",)])
def test_output_to_a_symlink_or_fifo_reaches_the_link_target_or_fifo_reader(
    tmp_path: Path, endpoint: str, command: tuple[str, ...]
) -> None:
    (tmp_path / "link").symlink_to("target")
    os.mkfifo(tmp_path / "pipe")
    with os.fdopen(os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK), "rb") as pipe:
        for name in ("link", "pipe"):
            assert run(*command, endpoint, tmp_path / name).exit_code == 0
        assert len(pipe.read()) == (tmp_path / "target").stat().st_size > 0


@pytest.mark.parametrize(("command", "failure"), [(("snapshot", "save"), 5), (("export",), 1)])
@pytest.mark.parametrize("number", [errno.EACCES, errno.EINVAL, errno.ENOTSUP, errno.EIO])
def test_a_file_is_saved_in_a_folder_that_cannot_be_synced_unless_the_disk_fails(
    endpoint: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: tuple[str, ...], failure: int, number: int
) -> None:
    """A folder that cannot be listed cannot be opened for a sync either."""

    def refuse(*_: object) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(OsFileSystem, "sync_directory", refuse)
    result = run(endpoint, *command, tmp_path / "saved")
    assert (result.exit_code, tree(tmp_path)) == (failure if number == errno.EIO else 0, ["saved"]), result.output
