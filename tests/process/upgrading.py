"""Starts and restarts real members as other releases."""

import contextlib

from tests.harness.servers import Server
from tests.process.client import call
from tests.process.progress import (
    BROKEN,
    wait_until,
)


def start_as(server: Server, command: list[str]) -> None:
    """Start a member with the given version, keeping its flags and data."""
    server.use_program(command)
    server.spawn()
    server.wait_ready()


def restart_as(server: Server, command: list[str]) -> None:
    """Stop a member gracefully, and restart it with another version."""
    assert server.stop() == 0, server.log_tail()
    start_as(server, command)


def let_lead(server: Server, servers: list[Server]) -> None:
    """Transfer leadership to a member, and wait until it is the leader."""
    own_id = call(server, "/v3/maintenance/status", {})["header"]["member_id"]

    def leads() -> bool:
        with contextlib.suppress(*BROKEN):
            for one in servers:
                status = call(one, "/v3/maintenance/status", {})
                if status.get("leader") == own_id:
                    return True
                if status.get("leader") == status["header"]["member_id"]:
                    call(one, "/v3/maintenance/transfer-leadership", {"targetID": own_id})
        return False

    wait_until(f"{server.name} to become the leader", leads)
