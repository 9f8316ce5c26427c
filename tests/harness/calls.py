"""Blocking JSON calls to running members, and polling for their state."""

import contextlib
import json
import time
from collections.abc import Callable, Sequence
from typing import Any

from tests.harness.servers import Server, ServerError, http_connection


def call(server: Server, path: str, body: dict[str, Any], *, seconds_max: float = 5.0) -> dict[str, Any]:
    """Send one request. Raises `OSError` if there is no response and `ServerError` for an error response."""
    connection = http_connection(server.http_address, tls=server.tls, seconds_max=seconds_max)
    with contextlib.closing(connection):
        connection.request("POST", path, json.dumps(body).encode())
        response = connection.getresponse()
        content = response.read()
    if response.status != 200:
        raise ServerError(f"{server.name}: {path} returned {response.status}: {content[:300]!r}")
    decoded: dict[str, Any] = json.loads(content)
    return decoded


def status(server: Server) -> dict[str, Any]:
    return call(server, "/v3/maintenance/status", {})


def wait_leader(servers: Sequence[Server]) -> Server:
    """Wait until a member reports that it is the leader, and return that member."""
    if len(servers) == 1:  # Avoids the Status call, which needs a token when authentication is enabled.
        servers[0].wait_ready()
        return servers[0]

    def leader() -> Server | None:
        for server in servers:
            reported = status(server)
            if reported.get("leader") == reported["header"]["member_id"]:
                return server
        return None

    return wait_for(leader, "a leader", seconds_max=20)


def make_leader(target: Server, servers: Sequence[Server]) -> None:
    """Transfer leadership to `target`, unless it is already the leader."""
    if (leader := wait_leader(servers)) is not target:
        request = {"targetID": status(target)["header"]["member_id"]}
        call(leader, "/v3/maintenance/transfer-leadership", request, seconds_max=30)


def wait_for[T](poll: Callable[[], T | None], what: str, *, seconds_max: float, every: float = 0.005) -> T:
    """Return the first result of `poll` that is not None. Raises `ServerError` on timeout."""
    deadline = time.monotonic() + seconds_max
    while (result := poll()) is None:
        if time.monotonic() > deadline:
            raise ServerError(f"timed out after {seconds_max} s waiting for {what}")
        time.sleep(every)
    return result
