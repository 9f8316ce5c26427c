"""`trioetcd standby init`."""

from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from trioetcd.cli import main
from trioetcd.cli.files.stopped import stopped_member
from trioetcd.testing.server import MemoryServer


def run(*args: object) -> Result:
    return CliRunner().invoke(main, [*map(str, args)], catch_exceptions=False)


def test_members_created_from_different_snapshots_get_different_cluster_ids(tmp_path: Path) -> None:
    """They would have the same log but different data, and hashes are compared with only one of them."""
    with MemoryServer() as source, source.connect() as client:
        for name in ("early", "late"):
            client.put(name, "v")
            assert run("snapshot", "save", tmp_path / name, f"--endpoints={source.endpoints[0]}").exit_code == 0
    peers = {f"m{number}": f"http://127.0.0.1:{number}" for number in (1, 2, 3)}
    cluster_ids = []
    for (name, url), snapshot in zip(peers.items(), ("early", "early", "late"), strict=True):
        flags = [f"--name={name}", f"--data-dir={tmp_path / name}", f"--initial-advertise-peer-urls={url}"]
        flags.append(f"--initial-cluster={','.join(map('='.join, peers.items()))}")
        assert run("standby", "init", tmp_path / snapshot, *flags).exit_code == 0
        member = stopped_member(tmp_path / name)
        with member.held():
            cluster_ids.append(member.read_log().cluster_id)
    assert cluster_ids[0] == cluster_ids[1] != cluster_ids[2]


@pytest.mark.parametrize("name", ["missing", "empty"])
def test_standby_init_rejects_a_file_that_is_not_a_snapshot_and_reports_its_path(tmp_path: Path, name: str) -> None:
    (tmp_path / "empty").touch()
    result = run("standby", "init", tmp_path / name, f"--data-dir={tmp_path / 'new'}")
    assert (result.exit_code, str(tmp_path / name) in result.output) == (1, True)


def test_standby_init_accepts_a_copy_of_a_database_with_the_flag_that_it_advises(tmp_path: Path) -> None:
    copy = tmp_path / "db"
    with MemoryServer() as source:
        assert run("snapshot", "save", copy, f"--endpoints={source.endpoints[0]}").exit_code == 0
    copy.write_bytes(copy.read_bytes()[:-32])
    command = ["standby", "init", copy, f"--data-dir={tmp_path / 'new'}"]
    assert "pass --skip-hash-check" in run(*command).output
    assert run(*command, "--skip-hash-check").exit_code == 0
