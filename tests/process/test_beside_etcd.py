"""etcd and trioetcd behave the same with the sample configuration, IPv6, Unix sockets and systemd."""

import http.client
import json
import os
import socket
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.config.samples import ETCDS_SAMPLE
from tests.harness.servers import REPOSITORY, command_of, free_ports
from tests.harness.tiers import require
from tests.process.client import b64

pytestmark = pytest.mark.process

SECONDS_MAX = 60.0


class UnixConnection(http.client.HTTPConnection):
    """HTTP over a Unix socket."""

    def __init__(self, path: Path) -> None:
        super().__init__("localhost")
        self._path = str(path)

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.connect(self._path)


def ask(connection: http.client.HTTPConnection, path: str, body: dict[str, Any] | None = None) -> Any:
    if body is None:
        connection.request("GET", path)
    else:
        connection.request("POST", path, json.dumps(body))
    answer = json.loads(connection.getresponse().read())
    connection.close()
    return answer


def sample_at(directory: Path, client_port: int, peer_port: int) -> Path:
    """Write the sample configuration with this test's paths and ports."""
    urls = f"http://[::1]:{client_port},unix://{directory}/client.sock"
    peer = f"http://127.0.0.1:{peer_port}"
    changed = {
        "data-dir": f"{directory}/data",
        "listen-client-urls": urls,
        "advertise-client-urls": urls,
        "listen-peer-urls": peer,
        "initial-advertise-peer-urls": peer,
        "initial-cluster": f"default={peer}",
        "log-level": "warn",
    }
    lines = [line for line in ETCDS_SAMPLE.decode().splitlines() if line.partition(":")[0] not in changed]
    file = directory / "etcd.yaml"
    file.write_text("\n".join([*lines, *(f"{key}: '{value}'" for key, value in changed.items())]))
    return file


def run(kind: str, directory: Path) -> list[Any]:
    """Return the responses of a member of this kind, and its notifications to the service manager."""
    directory.mkdir()
    client_port, peer_port = free_ports(2)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(directory / "notify"))
        manager.settimeout(SECONDS_MAX)
        command = [*command_of(kind), "--config-file", str(sample_at(directory, client_port, peer_port))]
        environment = {**os.environ, "NOTIFY_SOCKET": str(directory / "notify")}
        process = subprocess.Popen(command, cwd=REPOSITORY, env=environment, stderr=subprocess.DEVNULL)
        try:
            told = manager.recv(100).decode()
            over_ipv6 = http.client.HTTPConnection("::1", client_port, timeout=SECONDS_MAX)
            at_path = UnixConnection(directory / "client.sock")
            ask(at_path, "/v3/kv/put", {"key": b64("a"), "value": b64("b")})
            found = [ask(one, "/v3/kv/range", {"key": b64("a")})["kvs"] for one in (over_ipv6, at_path)]
            return [told, ask(over_ipv6, "/health"), *found]
        finally:
            process.terminate()
            process.wait(SECONDS_MAX)


def test_trioetcd_and_etcd_interpret_a_config_file_identically(tmp_path: Path) -> None:
    require("go")
    ours, theirs = (run(kind, tmp_path / kind) for kind in ("trioetcd", "newest-etcd"))
    assert ours == theirs
    assert ours[0] == "READY=1"
    assert ours[2] == ours[3]
    assert ours[2][0]["key"] == b64("a")
