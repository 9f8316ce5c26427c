"""The usual mistakes with `trioetcd restore` are refused or named, and their printed cures work."""

import re
import shlex
from pathlib import Path

import pytest

from tests.harness.calls import wait_for
from tests.harness.servers import Server, cluster_of, lone_member, running
from tests.process.client import call, everything, put
from tests.process.snapshots import save
from tests.process.switching import run

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Server:
    """A stopped member. Its snapshots have one key, two keys, and two keys and authentication."""
    member = lone_member("trioetcd", tmp_path_factory.mktemp("source"))
    with running(member):
        for name in ("one", "two"):
            put(member, name, "value")
            save(member, member.directory / name)
        call(member, "/v3/auth/user/add", {"name": "root", "password": "secret"})
        call(member, "/v3/auth/user/grant", {"user": "root", "role": "root"})
        call(member, "/v3/auth/enable", {})
        login = [f"--endpoints={member.client_url}", "--user=root:secret"]
        assert run("snapshot", "save", member.directory / "closed", *login).exit_code == 0
    return member


def restore(file: Path, data_dir: Path, *extra: str) -> str:
    done = run("restore", file, "--data-dir", data_dir, *extra)
    assert done.exit_code == 0, done.output
    return done.stdout


def test_restore_describes_the_file(source: Server, tmp_path: Path) -> None:
    unless = "unless the member's settings have a root password, which then replaces any root user."
    assert f"has 1 key, and clients will need no login, {unless}" in restore(source.directory / "one", tmp_path)
    assert "has 2 keys, and clients will need a login." in restore(source.directory / "closed", tmp_path)


@pytest.mark.parametrize("place", ["..", "member", "member/wal", "member/new"])
def test_a_directory_around_or_within_a_member_is_refused_untouched(source: Server, place: str) -> None:
    before = sorted(source.directory.rglob("*"))
    done = run("restore", source.directory / "one", "--data-dir", (source.data_dir / place).resolve())
    assert (done.exit_code, sorted(source.directory.rglob("*"))) == (1, before)
    assert f"pass --data-dir {source.data_dir}" in done.output


@pytest.mark.parametrize("name", ["before-restore/member/db", "member.old/wal", "notes/member", "web/proxy"])
def test_a_directory_with_other_contents_is_accepted(source: Server, tmp_path: Path, name: str) -> None:
    (tmp_path / "member" / name).mkdir(parents=True)  # also, its own name means nothing
    restore(source.directory / "one", tmp_path / "member")


@pytest.mark.parametrize(("odd_file", "token"), [(None, "same"), (None, "new"), ("one", "same")])
def test_a_member_that_missed_the_file_names_the_cure(tmp_path: Path, odd_file: str | None, token: str) -> None:
    """A new token gives the restored cluster other IDs, as an earlier change of its members does."""
    odd, *others = servers = cluster_of("trioetcd", tmp_path, count=3)
    with running(*servers):
        for name in ("one", "two"):
            put(odd, name, "value")
            save(odd, tmp_path / name)
        put(odd, "lost", "value")
    for server in servers:
        listing = [one for one in server.command if one.startswith("--initial-cluster=") and token == "new"]
        server.command += ["--initial-cluster-token=new"] if listing else []
        if name := odd_file if server is odd else "two":
            restore(tmp_path / name, server.data_dir, *listing)
    with running(*others):
        put(others[0], "later", "value")
        assert odd.run_until_exit() == 1
        (cure,) = re.findall(r"trioetcd (restore FILE --data-dir [^`\s]+)", odd.exit_message())
        assert run(*shlex.split(cure.replace("FILE", str(tmp_path / "two"))), *listing).exit_code == 0
        with running(odd):
            put(odd, "last", "value")
            assert everything(odd)[1].keys() == {"one", "two", "later", "last"}


def test_the_last_surviving_host_is_told_of_initial_cluster(source: Server, tmp_path: Path) -> None:
    survivor, *_ = servers = cluster_of("trioetcd", tmp_path, count=3)
    with running(*servers):
        put(survivor, "lost", "value")
    assert "--initial-cluster" in restore(source.directory / "one", survivor.data_dir)
    survivor.spawn()
    try:
        wait_for(lambda: "with an --initial-cluster" in survivor.log_tail() or None, "the hint", seconds_max=120)
    finally:
        survivor.stop()
    (url,) = (one.partition("=")[2] for one in survivor.command if one.startswith("--initial-advertise-peer-urls="))
    restore(source.directory / "one", survivor.data_dir, f"--initial-cluster={survivor.name}={url}")
    with running(survivor):
        put(survivor, "later", "value")
        assert everything(survivor)[1].keys() == {"one", "later"}
