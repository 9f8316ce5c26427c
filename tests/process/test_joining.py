"""Failure cases of `trioetcd join`. test_operating_page covers the successful case."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.harness.servers import Server, free_ports, lone_member, running
from tests.process.client import call

pytestmark = pytest.mark.process

TRIOETCD = [sys.executable, "-m", "trioetcd"]
AT_ONCE = "--strict-reconfig-check=false"  # otherwise each membership change waits for 5 s of stable connections


def joiner(directory: Path, name: str, first: Server) -> Server:
    """Configure a member that runs `trioetcd join`, without starting it."""
    client_port, peer_port = free_ports(2)
    client, peer = f"http://127.0.0.1:{client_port}", f"http://127.0.0.1:{peer_port}"
    flags = {
        "name": name,
        "data-dir": str(directory / name),
        "listen-client-urls": client,
        "advertise-client-urls": client,
        "listen-peer-urls": peer,
        "initial-advertise-peer-urls": peer,
    }
    return Server(
        kind="trioetcd",
        command=[
            *TRIOETCD,
            "join",
            f"127.0.0.1:{first.client_port}",
            *(f"--{k}={v}" for k, v in flags.items()),
            AT_ONCE,
        ],
        directory=directory,
        client_port=client_port,
        peer_port=peer_port,
        name=name,
        log_path=directory / f"{name}.log",
    )


def members(server: Server) -> dict[str, bool]:
    """Return each member's name and whether it is a voter."""
    listed = call(server, "/v3/cluster/member/list", {})["members"]
    return {one.get("name", ""): not one.get("isLearner", False) for one in listed}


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
