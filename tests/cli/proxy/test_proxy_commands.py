"""The gateway and the gRPC proxy take their limits as etcd's do."""

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest
import trustme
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


def refusal(line: str) -> str:
    """Return the errors of a command that must not start. Bash provides its pipes."""
    command = ["bash", "-c", f'exec "$0" -m trioetcd {line}', sys.executable]
    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=20)
    assert (result.returncode, "Traceback" in result.stderr) == (1, False), result.stderr
    return result.stderr


@pytest.mark.parametrize("kind", ["gateway", "grpc-proxy"])
@pytest.mark.parametrize("host", ["127.0.0.1", ""])
def test_an_endpoint_that_is_the_listen_address_is_refused(kind: str, host: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:  # so that a command that misses the loop cannot enter it
        port = taken.getsockname()[1]
        assert "own address" in refusal(f"{kind} start --listen-addr={host}:{port} --endpoints=localhost:{port}")


def test_a_client_certificate_without_its_key_is_refused() -> None:
    assert "--cert and --key must be used together" in refusal("grpc-proxy start --cert=proxy.pem")


def test_the_ca_file_may_be_a_pipe() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:  # listening comes after the last use of the file
        flags = f"--listen-addr=127.0.0.1:{taken.getsockname()[1]} --endpoints=127.0.0.1:1"
        assert "in use" in refusal(
            f"grpc-proxy start {flags} --cacert <(echo '{trustme.CA().cert_pem.bytes().decode()}')"
        )
