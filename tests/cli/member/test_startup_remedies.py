"""A member or proxy that is started again as its refusal suggests serves requests."""

import re
import ssl
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
import trustme
from click.testing import CliRunner

from tests.harness.calls import wait_for
from tests.harness.servers import free_ports, healthy
from tests.net.tls.authority import Authority
from tests.net.tls.handshakes import client_context
from trioetcd.cli import main
from trioetcd.client import blocking
from trioetcd.config import ConfigError, LogConfig
from trioetcd.log import Journal, make_logger, open_sink
from trioetcd.testing.server import MemoryServer


def test_stderr_replaces_a_missing_journal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("trioetcd.log.Journal", lambda: Journal(str(tmp_path / "socket")))
    with pytest.raises(ConfigError) as refused:
        open_sink(["systemd/journal"])
    make_logger(LogConfig(), sink=open_sink(re.findall(r"use (\S+) instead", str(refused.value)))).info("hello")
    assert "hello" in capfd.readouterr().err


def test_a_writable_log_file_is_accepted(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="specify a writable file"):
        open_sink([str(tmp_path)])
    make_logger(LogConfig(), sink=open_sink([str(tmp_path / "log")])).info("hello")
    assert "hello" in (tmp_path / "log").read_text()


@pytest.mark.process
@pytest.mark.parametrize("remedy", ["files", "--auto-tls"])
def test_the_grpc_proxy_serves_with_the_suggested_flags(tmp_path: Path, remedy: str) -> None:
    authority = Authority(trustme.CA(key_type=trustme.KeyType.ECDSA), tmp_path)
    own = authority.issue("127.0.0.1")
    port, metrics_port = free_ports(2)
    with MemoryServer() as server:
        start = ["grpc-proxy", "start", f"--endpoints={server.endpoints[0]}", f"--data-dir={tmp_path}"]
        start += [f"--listen-addr=https://127.0.0.1:{port}", f"--metrics-addr=https://127.0.0.1:{metrics_port}"]
        start += [f"--trusted-ca-file={authority.file.path}", "--resolver-prefix=proxies"]
        assert "--resolver-ttl (1 or more) must be used together" in CliRunner().invoke(main, start).output
        start += ["--resolver-ttl=60"]
        assert "add --cert-file and --key-file, or --auto-tls" in CliRunner().invoke(main, start).output
        assert "must be used together" in CliRunner().invoke(main, [*start, str(own.certificate)]).output
        start += map(str, own) if remedy == "files" else [remedy]
        context = client_context(authority, own)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # --auto-tls has no CA
        with subprocess.Popen([sys.executable, "-m", "trioetcd", *start]) as process:
            try:
                for one in (port, metrics_port):
                    is_healthy = partial(healthy, ("127.0.0.1", one), tls=context)
                    wait_for(lambda check=is_healthy: check() or None, "the proxy", seconds_max=60)
            finally:
                process.kill()


@pytest.mark.process
def test_both_suggested_commands_replace_the_v2_proxy() -> None:
    serve = [sys.executable, "-m", "trioetcd", "serve", "--proxy=on"]
    refusal = subprocess.run(serve, capture_output=True, text=True, check=False, timeout=60).stderr
    commands = re.findall(r"`trioetcd (\S+)`", refusal)
    assert len(commands) == 2
    with MemoryServer() as server:
        for command, port in zip(commands, free_ports(2), strict=True):
            flags = [f"--endpoints={server.endpoints[0]}", f"--listen-addr=127.0.0.1:{port}"]
            with subprocess.Popen([*serve[:3], command, "start", *flags]) as process:
                try:
                    with blocking.connect([f"127.0.0.1:{port}"], retry_seconds=60) as client:
                        client.put("through", command)
                        assert client.get_value("through") == command.encode()
                finally:
                    process.kill()
