"""The realistic workloads, and the driver of the Go program that runs them (`tests/third_party/go/workloads`)."""

import json
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from bench.measure import BenchError, Measurement
from tests.harness.certificates import Certificates
from tests.harness.programs import program
from tests.harness.servers import Server


class GoWorkload(NamedTuple):
    operation: str
    callers: int


STANDARD_LINES = {
    "create": GoWorkload("create", 32),
    "update": GoWorkload("update", 32),
    "update-1": GoWorkload("update", 1),
    "get": GoWorkload("get", 32),
    "get-1": GoWorkload("get", 1),
    "steady": GoWorkload("steady", 0),
    "list": GoWorkload("list", 2),
    "replay": GoWorkload("replay", 3),
    "register": GoWorkload("register", 32),
    "lock": GoWorkload("lock", 32),
    "connect": GoWorkload("connect", 8),
}
LINES = STANDARD_LINES | {"compact": GoWorkload("compact", 32)}
"""In running order: every line needs the objects from `create`, and `replay` needs a history of only those objects."""

LOADS = {
    "lists": 48,
    "stalled-lists": 48,
    "revoke": 60_000,
    "expiry": 15_000,
    "logins": 100,
    "flood-writes": 10_000,
    "flood-lists": 200,
    "flood-watches": 1_000,
}
"""The program's stress scenarios, with their number of clients, calls in flight, keys or leases."""


class GoGenerator:
    """One generator process. It remembers what it wrote, so it must live as long as the cluster."""

    def __init__(
        self,
        servers: Sequence[Server],
        certificates: Certificates,
        *,
        objects: int,
        seconds: float,
        log_path: Path,
        turns: int = 1,
        value_bytes: int = 0,
    ) -> None:
        self._servers = servers
        self._log_path = log_path
        endpoints = ",".join(server.client_url for server in servers)
        flags = [f"-endpoints={endpoints}", f"-objects={objects}", f"-duration={seconds / turns:f}s", f"-turns={turns}"]
        with log_path.open("wb") as log:
            self._process = subprocess.Popen(
                [program("workloads"), *flags, f"-value-bytes={value_bytes}"],
                cwd=log_path.parent,
                env=os.environ | certificates.variables,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                bufsize=0,
            )
        self.pid = self._process.pid

    def prepare(self, line: str) -> None:
        """Do the unmeasured setup of a line."""
        self.exchange(f"{LINES[line].operation} {LINES[line].callers}")

    def run(self) -> Measurement:
        """Run the prepared line. Raises `BenchError` for a failed call, a wrong response or a missing event."""
        return Measurement(**self.exchange("run"))

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()

    def exchange(self, command: str) -> dict[str, Any]:
        """Send one line of the program's protocol and return its reply."""
        try:
            self._process.stdin.write(f"{command}\n".encode())
        except BrokenPipeError as error:
            raise self._failure() from error
        if not (reply := self._process.stdout.readline()):
            raise self._failure()
        return json.loads(reply)

    def _failure(self) -> BenchError:
        logs = "".join(f"\n{server.name}:\n{server.log_tail(10)}" for server in self._servers)
        return BenchError(f"the load generator failed:\n{self._log_path.read_text(errors='replace')[-2000:]}{logs}")
