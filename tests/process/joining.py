"""Configures real members that run `trioetcd join`."""

import sys
from pathlib import Path

from tests.harness.servers import Server, free_ports
from tests.process.client import call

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
