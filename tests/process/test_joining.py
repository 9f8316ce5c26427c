"""Failure cases of `trioetcd join`. test_operating_page covers the successful case."""

from pathlib import Path

import pytest

from tests.harness.servers import lone_member, running
from tests.process.client import call
from tests.process.joining import AT_ONCE, joiner, members

pytestmark = pytest.mark.process


def test_a_member_that_cannot_start_is_not_added_to_the_cluster(tmp_path: Path) -> None:
    first = lone_member("trioetcd", tmp_path, extra=[AT_ONCE])
    second = joiner(tmp_path, "m2", first)
    second.command = [*second.command, f"--listen-client-urls=http://127.0.0.1:{first.client_port}"]
    with running(first):
        assert second.run_until_exit() == 1
        assert "Address already in use" in second.log_tail()
        assert members(first) == {"m1": True}


def test_the_join_command_restores_quorum_after_a_second_voter_is_added(tmp_path: Path) -> None:
    first = lone_member("trioetcd", tmp_path, extra=[AT_ONCE])
    second = joiner(tmp_path, "m2", first)
    with running(first):
        call(first, "/v3/cluster/member/add", {"peerURLs": [f"http://127.0.0.1:{second.peer_port}"]})
        second.spawn()
        try:
            second.wait_ready()
            assert members(first) == {"m1": True, "m2": True}
        finally:
            second.stop()


def test_join_ignores_the_discovery_settings_of_the_members_usual_command(tmp_path: Path) -> None:
    first = lone_member("trioetcd", tmp_path, extra=[AT_ONCE])
    second = joiner(tmp_path, "m2", first)
    second.command = [*second.command, "--discovery-token=used", f"--discovery-endpoints={first.client_url}"]
    with running(first), running(second):
        assert set(members(first)) == {"m1", "m2"}
