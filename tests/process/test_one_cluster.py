"""Starts that could split a cluster, with real processes, the real `etcdutl`, and the offline commands."""

import re
import shutil
import subprocess

import pytest

from tests.harness.programs import program
from tests.harness.servers import START_SECONDS_MAX, cluster_of, lone_member, running
from tests.process.client import call, everything, put
from tests.process.progress import wait_until
from tests.process.snapshots import save
from tests.process.switching import run

pytestmark = pytest.mark.process


def restore_with_etcdutl(server, snapshot):
    shutil.rmtree(server.data_dir, ignore_errors=True)
    flags = [one for one in server.command if re.match("--(name|data-dir|initial-)", one)]
    subprocess.run([program("etcdutl"), "snapshot", "restore", snapshot, *flags], check=True, capture_output=True)


def refusal_of(server):
    assert server.run_until_exit() == 1
    return server.log_tail()


def test_members_that_etcdutl_restored_from_different_snapshots_refuse_each_other(tmp_path):
    with running(source := lone_member("trioetcd", tmp_path / "source")):
        for value in ("old", "new"):
            put(source, "key", value)
            save(source, tmp_path / value)
    odd, *others = cluster_of("trioetcd", tmp_path, count=3)
    restore_with_etcdutl(odd, tmp_path / "old")
    for server in others:
        restore_with_etcdutl(server, tmp_path / "new")
    with running(*others):
        assert "restored from different snapshots" in refusal_of(odd)
        assert everything(others[0])[1]["key"][0] == "new"


def test_two_members_that_etcdutl_restored_serve_after_an_old_one_ran_beside_them(tmp_path):
    old, *restored = servers = cluster_of("trioetcd", tmp_path, count=3, extra=["--log-level=info"])
    with running(*servers):
        put(old, "saved", "1")
        save(old, tmp_path / "saved")
        for number in range(20):
            put(old, f"later/{number}", "1")
    for server in restored:
        restore_with_etcdutl(server, tmp_path / "saved")
    old.spawn()
    try:
        wait_until("the old member", lambda: "there is no quorum yet" in old.log_tail())
        with running(*restored):
            assert everything(restored[0])[1].keys() == {"saved"}
            old.stop()
            put(restored[1], "after", "1")
    finally:
        old.stop()


def test_recover_and_export_use_the_intact_member_when_two_were_rolled_back(tmp_path):
    intact, *others = servers = cluster_of("trioetcd", tmp_path, count=3)
    with running(*servers):
        for server in others:
            assert server.stop() == 0
            shutil.copytree(server.data_dir, tmp_path / f"{server.name}-old")
            server.spawn()
            server.wait_ready()
        revision = [put(intact, f"key/{number}", "1") for number in range(20)][-1]
        for server in others:  # a restart shows the intact member how far each has come
            wait_until("the writes", lambda server=server: everything(server)[0] == revision)
            assert server.stop() == 0
            server.spawn()
            server.wait_ready()
        for server in others:
            server.kill()
            shutil.rmtree(server.data_dir)
            (tmp_path / f"{server.name}-old").rename(server.data_dir)
        for server in others:
            assert "missing acknowledged entries" in refusal_of(server)
    for server in others:
        assert "missing acknowledged entries" in refusal_of(server)
        assert f"`trioetcd recover {server.data_dir}`" in server.log_tail()
        assert "--force-new-cluster ..." in run("recover", server.data_dir).output
    directories = [one.data_dir for one in (*others, intact)]
    assert f"--data-dir {intact.data_dir} --force-new-cluster" in run("recover", *directories).output
    run("utl", "export", *directories, tmp_path / "exported")
    assert f'"revision":{revision},' in run("utl", "snapshot", "status", tmp_path / "exported", "-w", "json").output
    intact.command = [*intact.command, "--force-new-cluster"]
    with running(intact):
        assert len(everything(intact)[1]) == 20
        assert len(call(intact, "/v3/cluster/member/list", {})["members"]) == 1


def test_the_offline_commands_do_not_mix_a_forced_directory_with_its_former_members(tmp_path):
    forced, *former = servers = cluster_of("trioetcd", tmp_path, count=3)
    with running(*servers):
        put(forced, "key", "1")
    forced.command = [*forced.command, "--force-new-cluster"]
    with running(forced):
        for server in former:
            server.spawn()
        for server in former:
            assert server.process.wait(START_SECONDS_MAX) == 1
            assert "was started with --force-new-cluster, which removed this member" in server.log_tail()
    for words in (["recover"], ["utl", "export"]):
        target = [tmp_path / "exported"] if "export" in words else []
        assert "have different histories" in run(*words, forced.data_dir, former[0].data_dir, *target).output
        assert run(*words, *(one.data_dir for one in former), *target).exit_code == 0
