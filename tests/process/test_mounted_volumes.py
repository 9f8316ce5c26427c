"""Real members with the image's variables, and with volumes mounted in a private namespace."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.compatibility.frozen.archive import thaw
from tests.compatibility.frozen.members import contents, portable
from tests.harness.servers import Server, cluster_of, lone_member, running, trioetcd_command
from tests.harness.tiers import Unavailable, require
from tests.kubelet.manual import blocks
from tests.process.client import everything, put
from tests.process.container_files import image_variables

pytestmark = pytest.mark.process

_MOUNT = """set -e
mount -t tmpfs tmpfs /var/lib
for name in trioetcd etcd; do mkdir /var/lib/$name; mount --bind "$0/$name" /var/lib/$name; done
exec "$@"
"""


def in_container(server: Server, command: list[str]) -> Server:
    """Run `command` without --data-dir. The server's folders `trioetcd` and `etcd` are the volumes below /var/lib."""
    for name in ("trioetcd", "etcd"):
        (server.directory / name).mkdir(exist_ok=True)
    variables = [f"{name}={value}" for name, value in image_variables().items() if "ETCD_" in name]
    unshare = [require("unshare"), "--map-root-user", "--mount", "sh", "-c", _MOUNT, str(server.directory)]
    if subprocess.run([*unshare, "true"], check=False).returncode:
        raise Unavailable("this machine does not allow mounts in a user namespace")
    server.wrapper = [*unshare, "env", *variables]
    server.use_program(command)
    server.command = [*(word for word in server.command if not word.startswith("--data-dir=")), "--log-level=info"]
    return server


def test_a_volume_that_etcd_wrote_keeps_its_keys_and_gets_the_new_ones(tmp_path: Path) -> None:
    member = lone_member("etcd", tmp_path, extra=[f"--data-dir={tmp_path / 'etcd/m1.etcd'}"])
    with running(member):
        put(member, "old", "1")
    with running(in_container(member, trioetcd_command())):
        put(member, "new", "2")
    assert list((tmp_path / "trioetcd").iterdir()) == []
    assert '"data-dir-source":"the mount at /var/lib/etcd"' in member.log_path.read_text()
    with running(member):
        assert everything(member)[1].keys() == {"old", "new"}


def test_a_new_empty_volume_keeps_the_keys_when_the_container_is_replaced(tmp_path: Path) -> None:
    member = in_container(lone_member("trioetcd", tmp_path), trioetcd_command())
    with running(member):
        put(member, "new", "1")
    shutil.rmtree(tmp_path / "trioetcd")  # the container's anonymous volume
    (tmp_path / "trioetcd").mkdir()
    with running(member):
        assert everything(member)[1].keys() == {"new"}


def test_a_volume_with_a_member_of_an_etcd_cluster_is_refused(tmp_path: Path) -> None:
    members = cluster_of("etcd", tmp_path, count=2)
    members[0].command = [*members[0].command, f"--data-dir={tmp_path / 'etcd/m1.etcd'}"]
    with running(*members):
        put(members[0], "old", "1")
    assert in_container(members[0], trioetcd_command()).run_until_exit() == 1
    assert "belongs to a cluster of 2 members" in members[0].exit_message()
    assert list((tmp_path / "trioetcd").iterdir()) == []


def test_data_that_an_earlier_image_wrote_beside_a_mount_is_used_until_it_is_moved(tmp_path: Path) -> None:
    expected = thaw("1.0.0", "member", tmp_path).expected["contents"]
    (member,) = portable(tmp_path)
    member.data_dir.rename(tmp_path / "trioetcd")
    (tmp_path / "etcd/m1.etcd").mkdir(parents=True)
    with running(in_container(member, trioetcd_command())):
        assert contents(member) == expected
    assert "is used instead of the mount at /var/lib/etcd" in member.log_path.read_text()
    assert list((tmp_path / "etcd/m1.etcd").iterdir()) == []

    (tmp_path / "etcd/m1.etcd/member/snap").mkdir(parents=True)
    (tmp_path / "etcd/m1.etcd/member/snap/db").write_text("etcd's older data")
    (script,) = blocks("Replacing another image")
    script = script.replace("/bitnami/etcd/data", "/var/lib/etcd/m1.etcd")
    subprocess.run([*member.wrapper, "sh"], input=script, text=True, check=True)
    assert (tmp_path / "etcd/m1.etcd/member.old/snap/db").exists()
    member.log_path.unlink()
    with running(in_container(member, trioetcd_command())):
        assert contents(member) == expected
    assert "is used instead" not in member.log_path.read_text()


def test_a_configuration_file_without_a_directory_finds_the_keys_in_the_images_volume(tmp_path: Path) -> None:
    layer = subprocess.run(["stat", "--format=%m", tmp_path], capture_output=True, text=True, check=True).stdout
    if layer != "/\n":
        pytest.skip("the temporary directory stands for the container's layer, so it must be on the root file system")
    member, snapshot = in_container(lone_member("trioetcd", tmp_path), trioetcd_command()), tmp_path / "saved"
    member.wrapper = ["env", f"--chdir={tmp_path}", *member.wrapper]

    def run(*words: object) -> str:
        line = [*member.wrapper, sys.executable, "-P", "-m", "trioetcd", *map(str, words)]
        return subprocess.run(line, capture_output=True, text=True, check=True).stderr

    with running(member):
        put(member, "old", "1")
        run("snapshot", "save", snapshot, f"--endpoints={member.client_url}")
    flags = dict(word[2:].split("=", 1) for word in member.command if word.startswith("--"))
    (file := tmp_path / "e.yml").write_text(json.dumps(flags))
    member.command = [sys.executable, "-P", "-m", "trioetcd", "serve", f"--config-file={file}"]
    with running(member):
        assert everything(member)[1].keys() == {"old"}
    assert "is not on a volume" not in member.log_path.read_text()
    assert "default.trioetcd is not on a volume" in run("utl", "snapshot", "restore", snapshot)
    assert "volume" not in run("utl", "snapshot", "restore", snapshot, "--data-dir=/var/lib/etcd/restored")
