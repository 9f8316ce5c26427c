"""An endpoint may name a Unix socket in each way that etcd's client accepts."""

import subprocess
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.harness.programs import program
from tests.harness.servers import lone_member, running
from trioetcd.client.blocking import connect
from trioetcd.client.transport.endpoints import parse_endpoint


@pytest.fixture(scope="module")
def socket_path() -> Iterator[Path]:
    with TemporaryDirectory() as folder:  # short enough for a socket
        member, path = lone_member("trioetcd", Path(folder)), Path(folder, "socket")
        member.command.append(f"--listen-client-urls={member.client_url},unix://{path}")
        with running(member):
            yield path


@pytest.mark.process
@pytest.mark.parametrize("form", ["unix://{path}", "unix:{path}", "unix://{path.name}", "unix:{path.name}"])
def test_a_socket_is_reached_as_by_etcdctl(socket_path: Path, form: str, monkeypatch: pytest.MonkeyPatch) -> None:
    endpoint, etcdctl = form.format(path=socket_path), program("etcdctl")
    monkeypatch.chdir(socket_path.parent)
    subprocess.run([etcdctl, f"--endpoints={endpoint}", "--command-timeout=60s", "put", "key", form], check=True)
    with connect(endpoint) as client:
        assert client.get_value("key") == form.encode()


def test_a_host_may_be_named_unix() -> None:
    assert parse_endpoint("unix:2379").url == "http://unix:2379"
    assert parse_endpoint("unixs:/run/etcd").url == "unixs:///run/etcd"
