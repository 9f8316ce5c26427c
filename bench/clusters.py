"""Fresh clusters of either kind, and what is asked of them between measurements."""

from __future__ import annotations

import contextlib
import json
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from pathlib import Path
from typing import Any, TypeVar

from bench import generator
from bench.measure import BenchError
from bench.requests import fill
from tests.clients.programs import program
from tests.conformance.servers import Server, cluster_of, command_of, running
from tests.conformance.wire import Connection

T = TypeVar("T")

KINDS = ("etcd", "trioetcd")
USER = "bench"


@cache
def server_of(kind: str) -> str:
    """The server that a kind stands for: of etcd the newest, which Go builds; without Go the one from PyPI."""
    if kind != "etcd":
        return kind
    try:
        program("etcd")
    except FileNotFoundError:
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


def call(server: Server, path: str, body: dict[str, Any], *, seconds_max: float = 5.0) -> dict[str, Any]:
    """One request; raises OSError when there is no answer, `BenchError` when it is an error."""
    with Connection(server.address, seconds_max=seconds_max) as connection:
        answer = connection.request("POST", path, json.dumps(body).encode())
    if answer.status != 200:
        raise BenchError(f"{server.name}: {path} was answered with {answer.status}: {answer.body[:300]!r}")
    decoded: dict[str, Any] = json.loads(answer.body)
    return decoded


def status(server: Server) -> dict[str, Any]:
    """Ask the member for its status, without asking any other."""
    return call(server, "/v3/maintenance/status", {}, seconds_max=2.0)


def leader_seen_by(server: Server) -> int:
    """The ID of the leader that a member follows; 0 for none."""
    return int(status(server).get("leader", 0))


def wait_leader(servers: Sequence[Server]) -> Server:
    """The member that leads, once one says so. A single one is not asked, which would need a token with auth on."""
    if len(servers) == 1:
        servers[0].wait_ready()
        return servers[0]

    def leader() -> Server | None:
        for server in servers:
            told = status(server)
            if told.get("leader") == told["header"]["member_id"]:
                return server
        return None

    return wait_for(leader, "a member that says that it leads", seconds_max=20)


def wait_for(look: Callable[[], T | None], what: str, *, seconds_max: float, every: float = 0.005) -> T:
    """Look again and again until there is something to see; `BenchError` when the time is over."""
    deadline = time.monotonic() + seconds_max
    while (seen := look()) is None:
        if time.monotonic() > deadline:
            raise BenchError(f"waited {seconds_max} s in vain for {what}")
        time.sleep(every)
    return seen
