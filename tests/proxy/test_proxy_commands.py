"""The gateway and the gRPC proxy take their limits as etcd's do."""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest
from click.testing import CliRunner

from tests.harness.servers import Server, free_ports, lone_member, running
from tests.harness.wire import Connection
from trioetcd.cli import main
from trioetcd.client.blocking import connect

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    server = lone_member("trioetcd", tmp_path_factory.mktemp("member"))
    with running(server):
        yield server


@contextmanager
def started(kind: str, member: Server, *flags: str, ulimit: str = "-n") -> Iterator[None]:
    command = [sys.executable, "-m", "trioetcd", kind, "start", f"--endpoints={member.client_url}", *flags]
    shell = ["sh", "-c", f'ulimit {ulimit} >/dev/null && exec "$@"', "sh", *command]
    with subprocess.Popen(shell, stderr=subprocess.PIPE) as process:
        try:
            assert b"ready to proxy client requests" in process.stderr.readline()
            yield
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("kind", "ulimit"),
    [("gateway", "-S -n 200"), ("grpc-proxy", "-S -n 200"), ("grpc-proxy", "-n 200")],
    ids=["the gateway raises its limit", "the proxy raises its limit", "the proxy closes idle connections"],
)
def test_idle_clients_do_not_use_up_the_file_descriptors(member: Server, kind: str, ulimit: str) -> None:
    address = ("127.0.0.1", *free_ports(1))
    with started(kind, member, f"--listen-addr=127.0.0.1:{address[1]}", ulimit=ulimit), ExitStack() as stack:
        for _ in range(220):
            idle = stack.enter_context(socket.create_connection(address, timeout=20))
            idle.sendall(b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n")
            assert idle.recv(4096).startswith(b"HTTP/1.1 200")
        with Connection(address) as connection:
            assert connection.request("GET", "/health").status == 200


def test_zero_limits_and_an_empty_host_mean_what_they_do_in_etcd(member: Server) -> None:
    (port,) = free_ports(1)
    flags = (f"--listen-addr=:{port}", "--max-concurrent-streams=0", "--max-send-bytes=0")
    with started("grpc-proxy", member, *flags), connect([f"127.0.0.1:{port}"], transport="grpc") as client:
        client.put("large", bytes(1_000_000))
        assert client.get("large").kvs[0].value == bytes(1_000_000)


def test_limits_that_stand_for_unlimited_are_accepted(member: Server) -> None:
    (port,) = free_ports(1)
    flags = (f"--listen-addr=127.0.0.1:{port}", f"--max-send-bytes={2**63 - 1}", "--self-signed-cert-validity=3650")
    with started("grpc-proxy", member, *flags), connect([f"127.0.0.1:{port}"], transport="grpc") as client:
        client.put("a", "b")
        assert client.get_value("a") == b"b"


@pytest.mark.parametrize(
    "flag",
    [
        "--max-concurrent-streams=-1",
        f"--max-concurrent-streams={2**32}",
        "--max-send-bytes=-1",
        f"--resolver-ttl={2**63}",
    ],
)
def test_a_number_out_of_range_is_refused(flag: str) -> None:
    result = CliRunner().invoke(main, ["grpc-proxy", "start", "--endpoints=", "--resolver-prefix=p", flag])
    assert (result.exit_code, f"Invalid value for '{flag.partition('=')[0]}'" in result.output) == (2, True)
