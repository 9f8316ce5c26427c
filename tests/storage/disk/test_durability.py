"""Syncing files by name, and the commands that rely on it."""

import errno
import os
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.harness.syncs import Syncs
from trioetcd.cli import main
from trioetcd.storage.disk.filesystem import OsFileSystem, UnsyncedFileSystem


def test_the_directories_behind_a_link_and_above_a_relative_path_are_synced(tmp_path, monkeypatch):
    for name in ("volume/a/b", "home/work"):
        (tmp_path / name).mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "home/work")
    Path("link").symlink_to(tmp_path / "volume/a/b")
    (file := Path("link/file")).touch(mode=0o400)
    syncs = Syncs(monkeypatch)
    UnsyncedFileSystem().make_durable([file])
    assert syncs.missed(file)
    OsFileSystem().make_durable([file])
    assert syncs.missed(tmp_path, *tmp_path.rglob("*")) == []


@pytest.mark.parametrize("number", [errno.EACCES, errno.EINVAL, errno.EROFS], ids=errno.errorcode.get)
def test_paths_that_cannot_be_synced_are_skipped(tmp_path, monkeypatch, number):
    (tmp_path / "loop").symlink_to("loop")
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "file").touch()
    syncs = Syncs(monkeypatch)
    syncs.errors[tmp_path.parent] = number
    OsFileSystem().make_durable(tmp_path / name for name in ("loop", "pipe", "missing/file", "file"))
    assert syncs.missed(tmp_path / "file", tmp_path) == []


def test_a_new_directory_of_certificates_is_synced(tmp_path, monkeypatch):
    syncs = Syncs(monkeypatch)
    assert CliRunner().invoke(main, ["cert", "ca", f"--dir={tmp_path}/new/certs"]).exit_code == 0
    assert syncs.missed(tmp_path, *tmp_path.rglob("*")) == []


def test_the_deletion_of_a_retired_key_is_synced(tmp_path, monkeypatch):
    listings = []
    monkeypatch.setattr("trioetcd.storage.disk.syscalls.sync_all", lambda _: listings.append({*tmp_path.iterdir()}))
    for command in ("ca", "rotate-ca", "retire-ca"):
        assert CliRunner().invoke(main, ["cert", command, f"--dir={tmp_path}"]).exit_code == 0
    assert listings[-1] == {tmp_path / "ca.pem", tmp_path / "ca.key"}
