"""Starts temporary clusters of etcd or trioetcd."""

import contextlib
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path

import trustme

from tests.harness import old_store
from tests.harness.calls import wait_leader
from tests.harness.certificates import Certificates
from tests.harness.programs import program
from tests.harness.releases import earlier_command, extract_earlier_version
from tests.harness.servers import Server, cluster_of, command_of, running
from tests.harness.tiers import Unavailable

KINDS = ("etcd", "trioetcd")
QUOTA_FLAG = f"--quota-backend-bytes={8 << 30}"
"""Most benchmarks never compact, so long runs would exceed the default quota."""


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


def configure(name: str, members: int, folder: Path, extra: Sequence[str] = (QUOTA_FLAG,)) -> list[Server]:
    """Configure a cluster of "etcd", "trioetcd" or a git revision, without starting it."""
    servers = cluster_of(server_of(name) if name in KINDS else "trioetcd", folder, count=members, extra=extra)
    if name not in KINDS:
        tree = extract_earlier_version(folder / "source", name)
        for server in servers:
            server.use_program(earlier_command(tree))
    return servers


def secured_cluster(name: str, members: int, folder: Path) -> tuple[list[Server], Certificates]:
    """Like `configure`, with mutual TLS."""
    servers, certificates = configure(name, members, folder), Certificates(folder, key_type=trustme.KeyType.RSA)
    _secure(servers, certificates)
    return servers, certificates


def _secure(servers: list[Server], certificates: Certificates) -> None:
    certificates.secure(servers)
    for server in servers:
        server.separate_http_port()


@contextlib.contextmanager
def cluster(
    kind: str,
    members: int,
    *,
    extra: Sequence[str] = (),
    certificates: Certificates | None = None,
    is_old: bool = False,
) -> Iterator[tuple[Server, list[Server]]]:
    """Start a cluster and yield its leader and all members. With `is_old`, its revisions are large."""
    with tempfile.TemporaryDirectory(prefix=f"bench-{kind}-") as directory:
        servers = configure(kind, members, Path(directory), extra)
        if certificates is not None:
            _secure(servers, certificates)
        with old_store.serving(servers, [(b"old", b"")], 1) if is_old else running(*servers):
            yield wait_leader(servers), servers
