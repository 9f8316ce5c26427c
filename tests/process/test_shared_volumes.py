"""Data directories whose files belong to another user."""

import os
import re
import stat
import subprocess
from pathlib import Path

import pytest

from tests.harness.namespaces import as_user
from tests.harness.servers import Server, lone_member, running
from tests.process.client import everything, put

pytestmark = pytest.mark.process

UID, GID = 65532, 2000
MOUNT_POINT = "/var/lib/trioetcd"


@pytest.fixture
def member(tmp_path: Path) -> Server:
    """A member that has run as root, and that runs as another user from now on."""
    member = lone_member("trioetcd", tmp_path)
    wrapper = as_user(UID, GID, volume=(member.data_dir, MOUNT_POINT))
    with running(member):
        put(member, "before", "1")
    member.wrapper, member.command = wrapper, [*member.command, f"--data-dir={MOUNT_POINT}"]
    return member


def tree(directory: Path) -> list[Path]:
    return [directory, *directory.rglob("*")]


def test_a_member_runs_on_a_group_writable_volume_owned_by_another_user(member: Server) -> None:
    for path in tree(member.data_dir):  # what the kubelet does for `fsGroup`
        os.chown(path, -1, GID)
        path.chmod(path.stat().st_mode | (0o070 | stat.S_ISGID if path.is_dir() else 0o060))
    with running(member):
        put(member, "after", "2")
        assert set(everything(member)[1]) == {"before", "after"}


def test_startup_fails_and_suggests_chown_while_data_files_are_owned_by_root(member: Server) -> None:
    def own(*paths: Path) -> None:
        for path in paths:
            os.chown(path, UID, GID)

    data = member.data_dir
    directories = [path for path in tree(data) if path.is_dir()]
    wal, database = tree(data / "member" / "wal"), tree(data / "member" / "db")
    others = set(tree(data)) - {*wal, *database}
    for fixed in ([], [data, data / "member"], [*directories, *others], wal):
        own(*fixed)
        assert member.run_until_exit() == 1
        assert f"chown -R {UID}:{GID}" in member.exit_message()
        assert "replace" not in member.exit_message()
    (command,) = re.findall(r"chown -R [\d:]+", member.exit_message())
    subprocess.run([*command.split(), data], check=True)
    with running(member):
        assert set(everything(member)[1]) == {"before"}
