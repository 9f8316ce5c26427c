"""The proxy's own certificate is renewed while it runs."""

import json
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
import trustme

from tests.harness.servers import free_ports, http_connection, lone_member, running
from tests.net.tls.authority import Authority

pytestmark = pytest.mark.process


def post(port: int, path: str, body: dict[str, object]) -> str:
    with closing(http_connection(("127.0.0.1", port), tls=None, seconds_max=60)) as connection:
        connection.request("POST", f"/v3/{path}", json.dumps(body).encode())
        return connection.getresponse().read().decode()


@pytest.mark.parametrize("verifies", [True, False])
def test_a_renewed_certificate_with_a_common_name_is_not_used(tmp_path: Path, verifies: bool) -> None:
    authority, (port, secure) = Authority(trustme.CA(), tmp_path), free_ports(2)
    own, pair = authority.issue("127.0.0.1"), authority.issue("proxy", into=tmp_path)
    member = lone_member("trioetcd", tmp_path, extra=["--client-cert-auth", "--bcrypt-cost=4"])
    member.command = [*member.command, f"--listen-client-urls={member.client_url},https://127.0.0.1:{secure}"]
    member.command += [f"--cert-file={own.certificate.path}", f"--key-file={own.key.path}", str(authority.file)]
    command = [sys.executable, "-m", "trioetcd", "grpc-proxy", "start", f"--listen-addr=127.0.0.1:{port}"]
    command += [f"--endpoints=https://127.0.0.1:{secure}", f"--cert={pair.certificate.path}", f"--key={pair.key.path}"]
    command += [f"--cacert={authority.file.path}" if verifies else "--insecure-skip-tls-verify"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as proxy:
        try:
            with running(member):
                post(member.client_port, "auth/user/add", {"name": "root", "password": "pw"})
                post(member.client_port, "auth/user/grant", {"user": "root", "role": "root"})
                post(member.client_port, "auth/enable", {})
                assert any("ready to proxy" in line for line in proxy.stderr)
                assert "user name is empty" in post(port, "kv/range", {"key": "eA=="})
                authority.issue("proxy", name="root", into=tmp_path)
            with running(member):  # the proxy must connect again
                assert "user name is empty" in post(port, "kv/range", {"key": "eA=="})
            assert any("keeping the previous" in line and "common name 'root'" in line for line in proxy.stderr)
        finally:
            proxy.kill()
