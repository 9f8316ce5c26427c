"""Real members that are founded with a root password."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.servers import Server, free_ports, http_connection, lone_member, running
from tests.setups.launcher import eventually
from trioetcd.client import EtcdError, blocking
from trioetcd.config.image import IN_IMAGE

pytestmark = pytest.mark.process

SECRET = "marker5ecret"


def page(port: int, path: str) -> tuple[int, str]:
    connection = http_connection(("127.0.0.1", port), tls=None, seconds_max=60)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode(errors="replace")
    finally:
        connection.close()


def assert_requires_login(member: Server) -> None:
    with blocking.connect(member.client_url) as client, pytest.raises(EtcdError, match="user name is empty"):
        client.get("key", serializable=True)
    with blocking.connect(member.client_url, credentials=("root", SECRET)) as root:
        root.put("key", "value")


def test_the_variable_protects_the_image_without_failing_its_probes_or_showing_the_password(tmp_path: Path) -> None:
    (metrics,) = free_ports(1)
    flags = [f"--listen-metrics-urls=http://127.0.0.1:{metrics}", "--log-level=debug", "--warning-apply-duration=1ns"]
    member = lone_member("trioetcd", tmp_path, extra=[*flags, "--enable-pprof", f"--audit-log={tmp_path}/audit.log"])
    member.command = ["env", f"{IN_IMAGE}=true", f"ETCD_ROOT_PASSWORD={SECRET}", *member.command]
    with running(member):
        assert_requires_login(member)
        pages = [page(metrics, path) for path in ("/livez", "/readyz", "/health", "/metrics")]
        pages += [page(member.client_port, path) for path in ("/health", "/debug/vars", "/debug/tasks")]
    assert {status for status, _ in pages} == {200}
    assert SECRET not in str(pages)
    assert [path for path in tmp_path.rglob("*") if path.is_file() and SECRET.encode() in path.read_bytes()] == []


def test_an_empty_file_is_refused_until_it_is_filled_and_is_not_needed_afterward(tmp_path: Path) -> None:
    (file := tmp_path / "root.password").touch()
    member = lone_member("trioetcd", tmp_path, extra=[f"--initial-root-password-file={file}"])
    assert member.run_until_exit() == 1
    assert f"--initial-root-password-file={file} is empty" in member.exit_message()
    assert not member.data_dir.exists()
    file.write_text(f"{SECRET}\n")
    with running(member):
        assert_requires_login(member)
    file.unlink()
    with running(member):
        assert_requires_login(member)


def test_the_commands_in_the_warnings_give_an_existing_cluster_the_password(tmp_path: Path) -> None:
    (file := tmp_path / "root.password").write_text(SECRET)
    member = lone_member("trioetcd", tmp_path, extra=["--bcrypt-cost=4"])

    def follow(warning: str, password: str, *login: str) -> None:
        with running(member):
            eventually(lambda: warning in member.log_tail(100))
            (line,) = (line for line in member.log_tail(100).splitlines() if warning in line)
            for command in re.findall(r"`trioetcd (.+?)`", line):
                words = [*command.split(), *login, f"--endpoints={member.client_url}", "--command-timeout=1m"]
                words += ["--interactive=false"] if words[0] == "user" else []
                subprocess.run([sys.executable, "-m", "trioetcd", *words], input=password, text=True, check=True)
            if password == SECRET:
                assert_requires_login(member)

    with running(member):
        member.command = [*member.command, f"--initial-root-password-file={file}"]
    follow("authentication is off", "another")
    follow("root's password is not the one in", SECRET, "--user=root:another")
