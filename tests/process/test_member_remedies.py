"""Follows the remedies that need a real process: its limits, its mounts, its flags and etcd's tools."""

import re
import shlex
import shutil
import subprocess

import pytest
import trustme

from tests.harness.certificates import Certificates, issue_for_days
from tests.harness.servers import cluster_of, lone_member, running
from tests.harness.tiers import require
from tests.process.client import call, everything, put
from tests.process.joining import AT_ONCE, joiner
from tests.process.operating import add_flags, run
from tests.process.progress import wait_until
from tests.process.small_disk import small_disk
from tests.third_party.etcdctl import released_etcdctl
from trioetcd.embed.blocking import embed

pytestmark = pytest.mark.process


def test_raising_the_open_file_limit(tmp_path):
    """A member raises its soft limit itself, so the remedy is for a shell that may exceed the hard limit."""
    member = lone_member("trioetcd", tmp_path)
    member.wrapper = ["sh", "-c", 'ulimit -n 100 && exec "$@"', "sh"]
    assert member.run_until_exit() == 1
    (command,) = re.findall(r"raise the hard limit \(`(.*?)` as root", member.log_tail(1))
    member.wrapper = ["sh", "-c", f'{command} && exec "$@"', "sh"]
    with running(member):
        put(member, "a", "1")


@pytest.mark.parametrize("remedy", ["mount the file system read-write", "choose a --data-dir"])
def test_a_read_only_file_system(tmp_path, remedy):
    with small_disk(tmp_path / "disk") as disk:

        def remount(mode):
            inside = [require("nsenter"), "-t", disk.parts[2], "-U", "-m", "--preserve-credentials"]
            subprocess.run([*inside, "mount", "-o", f"remount,{mode}", "tmpfs", tmp_path / "disk"], check=True)

        member, has_data = lone_member("trioetcd", tmp_path), remedy.startswith("mount")
        add_flags(member, f"--data-dir={disk / 'data'}")
        if has_data:
            with running(member):
                put(member, "before", "1")
        remount("ro")
        assert member.run_until_exit() == 1
        assert remedy in member.exit_message().lower()
        remount("rw") if has_data else add_flags(member, f"--data-dir={tmp_path / 'writable'}")
        with running(member):
            put(member, "after", "1")
            assert ("before" in everything(member)[1]) == has_data


def test_joining_a_cluster_that_requires_authentication(tmp_path):
    first = lone_member("trioetcd", tmp_path, extra=[AT_ONCE, "--bcrypt-cost=4"])
    second = joiner(tmp_path, "m2", first)
    with running(first):
        call(first, "/v3/auth/user/add", {"name": "root", "password": "secret"})
        call(first, "/v3/auth/user/grant", {"user": "root", "role": "root"})
        call(first, "/v3/auth/enable", {})
        assert second.run_until_exit() == 1
        (flags,) = re.findall(r"; use (--user NAME:PASSWORD), or ", second.log_tail(1))
        add_flags(second, *flags.replace("NAME:PASSWORD", "root:secret").split())
        with running(second):
            wait_until("the promotion", lambda: "promoted to voter" in second.log_tail(200))


def test_downgrading_through_a_snapshot(tmp_path):
    member, etcd = lone_member("trioetcd", tmp_path / "a folder"), lone_member("etcd", tmp_path / "etcd")
    with running(member):
        put(member, "a", "1")
        wait_until("the cluster version", lambda: call(member, "/v3/maintenance/status", {}).get("storageVersion"))
    refusal = run("utl", "migrate", "--data-dir", member.data_dir, "--target-version", "3.5")
    export, restore = (
        shlex.split(one.replace("etcd.snap", str(tmp_path / "etcd.snap"))) for one in re.findall("`(.*?)`", refusal)
    )
    run(*export[1:])
    flags = [one for one in etcd.command if re.match("--(name|data-dir|initial-)", one)]
    subprocess.run([released_etcdctl().with_name(restore[0]), *restore[1:], *flags], check=True, capture_output=True)
    with running(etcd):
        assert everything(etcd)[1].keys() == {"a"}


def test_inspecting_and_importing_a_directory_of_etcd(tmp_path):
    etcd, member = lone_member("etcd", tmp_path / "etcd"), lone_member("trioetcd", tmp_path)
    with running(etcd):
        put(etcd, "a", "1")
    inspect, command = re.findall("`(.*?)`", run("check", etcd.data_dir))
    with embed(shutil.copytree(etcd.data_dir, tmp_path / "copy")) as client:  # it converts the directory itself
        assert client.get_value("a") == b"1"
    status = [released_etcdctl().with_name(inspect), "snapshot", "status", etcd.data_dir / "member/snap/db"]
    subprocess.run(status, check=True, capture_output=True)
    flags = [one for one in member.command if re.match("--(name|data-dir|initial-)", one)]
    run(*command.split()[1:], etcd.data_dir, *flags)
    with running(member):
        assert everything(member)[1].keys() == {"a"}


def test_correcting_the_certificate_that_a_peer_rejects(tmp_path):
    """The member can dial its peers with a separate client certificate, so they can tell it about the problem."""

    def streams(member):
        return member.log_tail(1000).count("established TCP streaming connection")

    members, certificates = (
        cluster_of("trioetcd", tmp_path, count=3, extra=["--log-level=info"]),
        Certificates(tmp_path),
    )
    certificates.secure(members)
    good = certificates.member_certificate, certificates.member_key
    served = issue_for_days(trustme.CA(), tmp_path / "served", name="member", days=(-1, 365))
    add_flags(members[0], f"--peer-client-cert-file={good[0]}", f"--peer-client-key-file={good[1]}")
    add_flags(members[0], f"--peer-cert-file={served[0]}", f"--peer-key-file={served[1]}")
    with running(*members):
        wait_until("the warning", lambda: "the peer URLs and the certificates" in members[0].log_tail(1000))
        assert "is not signed by a trusted CA" in members[0].log_tail(1000)
        assert max(map(streams, members[1:])) < 4
        for source, target in zip(good, served, strict=True):
            shutil.copyfile(source, target)
        wait_until("two streams from each member to each other", lambda: min(map(streams, members)) >= 4)
