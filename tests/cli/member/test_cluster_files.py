"""The files of `trioetcd cluster` are complete and durable before a member starts."""

import errno
import os
import shutil
from contextlib import ExitStack
from pathlib import Path
from unittest.mock import Mock

import pytest

from trioetcd.cli.member import local_cluster
from trioetcd.storage.disk import syscalls

FILES = ["m1.yaml", "m2.yaml", "trioetcd-location"]


@pytest.fixture(autouse=True)
def any_ports(monkeypatch):
    monkeypatch.setattr(local_cluster, "_USUAL_PORTS", ())


def configure(folder: Path, size: int = 2) -> list[str]:
    with ExitStack() as reserved:
        local_cluster.configure(size, folder, {}, reserved)
    return sorted(one.name for one in folder.iterdir())


def state(path: Path | int) -> tuple[int, object]:
    """Return the inode, with the size of a file or the names in a directory."""
    status = os.stat(path)  # noqa: PTH116 # it may be a descriptor
    return status.st_ino, sorted(os.listdir(path)) if os.path.isdir(path) else status.st_size  # noqa: PTH112, PTH208 # as above


@pytest.mark.parametrize("is_put_back", [False, True], ids=["new", "put back from a copy"])
def test_every_file_and_name_is_synced(tmp_path, monkeypatch, is_put_back):
    folder, synced = tmp_path / "parent" / "cluster", []
    if is_put_back:
        configure(folder)
        shutil.copytree(folder.rename(tmp_path / "saved"), folder)
    monkeypatch.setattr(syscalls, "sync_all", lambda descriptor: synced.append(state(descriptor)))
    assert configure(folder) == FILES
    assert not [one for one in (*folder.iterdir(), folder, folder.parent, tmp_path) if state(one) not in synced]


@pytest.mark.parametrize(("step", "size_afterward"), [("write_bytes", 1), ("write_bytes", 2), ("replace", 2)])
def test_an_interrupted_creation_leaves_no_partial_cluster(tmp_path, monkeypatch, step, size_afterward):
    real = getattr(Path, step)

    def interrupt(path, argument):
        if path.name.startswith("m2"):
            path.touch()
            raise KeyboardInterrupt
        return real(path, argument)

    with monkeypatch.context() as patch:
        patch.setattr(Path, step, interrupt)
        with pytest.raises(KeyboardInterrupt):
            configure(tmp_path)
    assert configure(tmp_path, size_afterward) == [*FILES[:size_afterward], FILES[-1]]
    assert all(one.read_text() for one in tmp_path.iterdir())


def test_a_failed_sync_is_an_error_unless_the_file_system_has_none(tmp_path, monkeypatch):
    monkeypatch.setattr(syscalls, "sync_all", Mock(side_effect=OSError(errno.EIO, "failed")))
    with pytest.raises(OSError, match=r"failed.*m1\.yaml"):
        configure(tmp_path)
    monkeypatch.setattr(syscalls, "sync_all", Mock(side_effect=OSError(errno.EINVAL, "unsupported")))
    assert configure(tmp_path) == FILES


def test_an_abandoned_creation_does_not_change_a_cluster_that_took_its_place(tmp_path):
    """An earlier release or `cp` puts a cluster into the folder without removing the staged files."""
    configure(tmp_path)
    before = [(tmp_path / name).read_bytes() for name in FILES]
    for number in (1, 2, 3):
        (tmp_path / f"m{number}.yaml.trioetcd-staged").touch()
    assert configure(tmp_path) == FILES
    assert [(tmp_path / name).read_bytes() for name in FILES] == before
