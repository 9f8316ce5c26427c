"""Starts and populates temporary clusters of etcd or trioetcd."""

from __future__ import annotations

import contextlib
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path

from bench import generator
from bench.requests import fill
from tests.harness.calls import call, wait_leader
from tests.harness.certificates import Certificates
from tests.harness.programs import program
from tests.harness.servers import Server, cluster_of, command_of, running
from tests.harness.tiers import Unavailable

KINDS = ("etcd", "trioetcd")
USER = "bench"


@cache
def server_of(kind: str) -> str:
    """Map a server name to a harness kind. "etcd" is the newest etcd if Go can build it, and 3.5 otherwise."""
    if kind != "etcd":
        return kind
    try:
        program("etcd")
    except Unavailable:
        return "etcd"
    return "newest-etcd"


def etcd_version() -> str:
    results = subprocess.run([*command_of(server_of("etcd")), "--version"], capture_output=True, text=True, check=True)
    return results.stdout.split()[2]


@contextlib.contextmanager
def cluster(
    kind: str,
    members: int,
    *,
    extra: Sequence[str] = (),
    filled: bool = True,
    certificates: Certificates | None = None,
    has_auth: bool = False,
) -> Iterator[tuple[Server, list[Server]]]:
    """Start a cluster and yield its leader and all members. `filled` writes the data of `requests.fill`."""
    with tempfile.TemporaryDirectory(prefix=f"bench-{kind}-") as directory:
        servers = cluster_of(server_of(kind), Path(directory), count=members, extra=extra)
        if certificates is not None:
            certificates.secure(servers)
            for server in servers:
                server.separate_http_port()
        with running(*servers):
            leader = wait_leader(servers)
            if filled:
                generator.send_all(leader.address, fill())
            if has_auth:
                _enable_auth(leader)
            yield leader, servers


def _enable_auth(server: Server) -> None:
    """Enable authentication, with a non-root user who can read and write all keys."""
    everything = {"permType": "READWRITE", "key": "AA==", "range_end": "AA=="}
    for name in ("root", USER):
        call(server, "/v3/auth/user/add", {"name": name, "password": name})
        call(server, "/v3/auth/role/add", {"name": name})
        call(server, "/v3/auth/user/grant", {"user": name, "role": name})
    call(server, "/v3/auth/role/grant", {"name": USER, "perm": everything})
    call(server, "/v3/auth/enable", {})


def log_in(server: Server) -> str:
    """Return a token for the non-root user."""
    return str(call(server, "/v3/auth/authenticate", {"name": USER, "password": USER})["token"])
