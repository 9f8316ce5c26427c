"""A member keeps serving when a monitor leaks connections or a log collector stops reading."""

import fcntl
import json
import os
import socket
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.harness.servers import free_ports, http_connection, lone_member, running
from tests.process.client import put
from trioetcd.peer.server import CONNECTIONS_MAX

pytestmark = pytest.mark.process

HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0"
GOAWAY = b"\0\0\x08\x07\0\0\0\0\0" + bytes(8)


def status_of(port: int, path: str) -> int:
    with closing(http_connection(("127.0.0.1", port), tls=None, seconds_max=8)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status


@pytest.mark.parametrize(
    ("listener", "count", "sent"),
    [
        ("metrics", 100, b"GET /livez HTTP/1.1\r\nHost: a\r\n\r\n"),
        ("client", 100, HTTP2_PREFACE),
        ("peer", CONNECTIONS_MAX + 10, b""),
    ],
    ids=["metrics", "client", "peer"],
)
def test_idle_connections_are_evicted_to_admit_new_connections(
    tmp_path: Path, listener: str, count: int, sent: bytes
) -> None:
    (metrics_port,) = free_ports(1)
    member = lone_member("trioetcd", tmp_path, extra=[f"--listen-metrics-urls=http://127.0.0.1:{metrics_port}"])
    if listener == "client":
        member.wrapper = ["sh", "-c", 'ulimit -n 200 && exec "$@"', "sh"]
    port = {"metrics": metrics_port, "client": member.client_port, "peer": member.peer_port}[listener]
    with running(member), ExitStack() as stack:
        leaked = [stack.enter_context(socket.create_connection(("127.0.0.1", port), 60)) for _ in range(count)]
        for one in leaked:
            one.sendall(sent)
        assert status_of(port, "/version" if listener == "peer" else "/livez") == 200
        if listener == "client":
            assert b"".join(iter(lambda: leaked[0].recv(1000), b"")).endswith(GOAWAY)
    warnings = [json.loads(line) for line in member.log_path.read_text().splitlines() if "idle the longest" in line]
    assert {one["listener"] for one in warnings} == {listener}


def test_a_full_log_pipe_does_not_block_client_writes(tmp_path: Path) -> None:
    member = lone_member("trioetcd", tmp_path, extra=["--log-level=info"])
    os.mkfifo(member.log_path)
    with os.fdopen(os.open(member.log_path, os.O_RDWR), "r+b", buffering=0) as pipe:
        pipe.write(b"\n" * fcntl.fcntl(pipe, fcntl.F_GETPIPE_SZ))
        member.log_tail = lambda: "(the log is a pipe)"
        with running(member):
            put(member, "key", "value")
        assert member.exit_code() == 0
