"""Fresh clusters of either kind, and what is asked of them between measurements."""

from __future__ import annotations

import contextlib
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path

from bench import generator
from bench.requests import fill
from tests.harness.calls import call, status, wait_leader
from tests.harness.programs import program
from tests.harness.servers import Server, cluster_of, command_of, running
from tests.harness.tiers import Unavailable

KINDS = ("etcd", "trioetcd")
USER = "bench"


@cache
def server_of(kind: str) -> str:
    """The server that a kind stands for: of etcd the newest, which Go builds; without Go the one from PyPI."""
    if kind != "etcd":
        return kind
    try:
        program("etcd")
    except Unavailable:
        return "etcd"
    return "newest-etcd"


def etcd_version() -> str:
    """The version of the etcd that is measured."""
    told = subprocess.run([*command_of(server_of("etcd")), "--version"], capture_output=True, text=True, check=True)
    return told.stdout.split()[2]


@contextlib.contextmanager
def cluster(
    kind: str,
    members: int,
    *,
    extra: Sequence[str] = (),
    filled: bool = True,
    secure: bool = False,
    has_auth: bool = False,
) -> Iterator[tuple[Server, list[Server]]]:
    """A fresh cluster of one kind, the leader first; the keys and leases that workloads speak of are there."""
    with tempfile.TemporaryDirectory(prefix=f"bench-{kind}-") as directory:
        servers = cluster_of(server_of(kind), Path(directory), count=members, extra=extra, secure=secure)
        with running(*servers):
            leader = wait_leader(servers)
            if filled:
                generator.send_all(leader.address, fill())
            if has_auth:
                _enable_auth(leader)
            yield leader, servers


def _enable_auth(server: Server) -> None:
    """With a user who is not root, and may read and write all keys."""
    everything = {"permType": "READWRITE", "key": "AA==", "range_end": "AA=="}
    for name in ("root", USER):
        call(server, "/v3/auth/user/add", {"name": name, "password": name})
        call(server, "/v3/auth/role/add", {"name": name})
        call(server, "/v3/auth/user/grant", {"user": name, "role": name})
    call(server, "/v3/auth/role/grant", {"name": USER, "perm": everything})
    call(server, "/v3/auth/enable", {})


def log_in(server: Server) -> str:
    """A token of that user."""
    return str(call(server, "/v3/auth/authenticate", {"name": USER, "password": USER})["token"])


def leader_seen_by(server: Server) -> int:
    """The ID of the leader that a member follows; 0 for none."""
    return int(status(server).get("leader", 0))
