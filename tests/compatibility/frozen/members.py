"""Real members whose data can be opened on any machine, on any day.

A data directory stores its cluster's peer URLs, and a port that was free then may be taken now. So these members
advertise fixed peer ports on which nothing listens, and their processes redirect those to the free ports in use.
"""

import json
import re
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from tests.harness.releases import earlier_command
from tests.harness.servers import Server, cluster_of
from tests.process.client import ALL_KEYS, call

LEASE = {"ID": 7}
LAGGING_FLAGS = ("--snapshot-count=10", "--experimental-snapshot-catchup-entries=2", "--log-level=info")
QUOTA_BYTES = 2_000_000


class Release(NamedTuple):
    """An extracted release."""

    version: str
    tree: Path

    @property
    def serve(self) -> list[str]:
        return earlier_command(self.tree)

    def members(self, folder: Path, **options) -> list[Server]:
        """Return `portable` members that run this release."""
        servers = portable(folder, **options)
        for server in servers:
            server.use_program(self.serve)
        return servers

    def run(self, *words: object) -> None:
        subprocess.run([*self.serve[:-1], *map(str, words)], check=True, stdout=subprocess.DEVNULL)


def variables(clock_offset_seconds: float, ports: Sequence[tuple[int, int]] = ()) -> dict[str, str]:
    """Return the variables that shift a Python process's wall clock, and redirect its connections."""
    return {
        "PYTHONPATH": str(Path(__file__).with_name("startup")),
        "FROZEN_PEER_PORTS": json.dumps(ports),
        "FROZEN_CLOCK_OFFSET_SECONDS": str(clock_offset_seconds),
    }


def portable(
    folder: Path,
    *,
    kind: str = "trioetcd",
    count: int = 1,
    extra: Sequence[str] = (),
    first_port: int = 1,
    clock_offset_seconds: float = 0,
) -> list[Server]:
    """Like `cluster_of`. `peer_port` is the advertised port. A cluster of etcd must have only one member."""
    servers = cluster_of(kind, folder, count=count, extra=extra)
    fixed = {server.peer_port: port for port, server in enumerate(servers, first_port)}
    for server in servers:
        server.command = [
            re.sub(r"(?<=:)\d+", lambda port: str(fixed[int(port[0])]), word) if word.startswith("--initial-") else word
            for word in server.command
        ]
        server.peer_port = fixed[server.peer_port]
        server.variables = variables(clock_offset_seconds, [(port, real) for real, port in fixed.items()])
    return servers


def directory_flags(server: Server) -> list[str]:
    """Return the member's flags that the commands take which create a data directory."""
    return [word for word in server.command if re.match("--(name|data-dir|initial-|wal-dir)", word)]


def quota_flag(version: str) -> str:
    """0.1.0 and 0.2.0 charged the quota for the compressed size, so their data can exceed it."""
    return f"--quota-backend-bytes={QUOTA_BYTES if version in ('0.1.0', '0.2.0') else 3 * QUOTA_BYTES}"


def contents(server: Server) -> list[object]:
    """Return the current and past keys, the lease and the accounts."""
    lease = call(server, "/v3/lease/timetolive", {**LEASE, "keys": True})
    return [
        [call(server, "/v3/kv/range", {**ALL_KEYS, "revision": revision})["kvs"] for revision in (0, 10, 30)],
        [lease["grantedTTL"], lease["keys"]],
        call(server, "/v3/auth/user/get", {"name": "ada"})["roles"],
        call(server, "/v3/auth/role/get", {"role": "reader"})["perm"],
    ]
