"""trioetcd without the APIs that macOS and Windows lack."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.installation.environments import simulating
from trioetcd.testing.server import MemoryServer

pytestmark = pytest.mark.process

HERE = Path(__file__).parent


def run_on(platform: str, folder: Path, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    environment = os.environ | simulating(platform)
    command = [sys.executable, *arguments]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, encoding="utf-8", check=False)


def test_the_server_runs_on_simulated_macos_and_uses_f_fullfsync(tmp_path: Path) -> None:
    done = run_on("darwin", tmp_path, HERE / "smoke.py", "server")
    assert done.returncode == 0, done.stderr
    for synced in (r"\.wal", r"\.log", "/wal"):  # the WAL, LevelDB's log, and a directory
        assert re.search(rf"^F_FULLFSYNC .*{synced}$", done.stderr, re.MULTILINE), synced


def test_the_client_and_testing_clusters_run_on_simulated_windows(tmp_path: Path) -> None:
    done = run_on("win32", tmp_path, HERE / "smoke.py", "client")
    assert done.returncode == 0, done.stderr


def test_the_server_exits_with_a_clear_error_if_leveldb_is_not_installed(tmp_path: Path) -> None:
    urls = ("--listen-client-urls=http://127.0.0.1:0", "--listen-peer-urls=http://127.0.0.1:0")
    done = run_on("win32", tmp_path, "-m", "trioetcd", "serve", *urls, "--advertise-client-urls=http://127.0.0.1:0")
    assert done.returncode == 1
    assert "LevelDB" in done.stderr
    assert "Traceback" not in done.stderr
    assert [*tmp_path.iterdir()] == []


@pytest.mark.parametrize("package", ["plyvel", "plyvel_next"])
def test_a_binding_that_cannot_be_loaded_is_reported_with_the_error_of_the_loader(tmp_path: Path, package: str) -> None:
    reason = "libleveldb.so.1d: cannot open shared object file"
    for name in ("plyvel", "plyvel_next"):
        error = f"ImportError({reason!r})" if name == package else f"ModuleNotFoundError(name={name!r})"
        (tmp_path / f"{name}.py").write_text(f"raise {error}")
    code = "from trioetcd.storage.engine.binding import require_leveldb; require_leveldb()"
    message = run_on("darwin", tmp_path, "-c", code).stderr.splitlines()[-1]
    assert f"StartRefused: a data directory needs LevelDB, but the {package} package cannot be loaded" in message
    assert reason in message


@pytest.mark.parametrize("command", ["ls", "du"])
def test_any_key_can_be_listed_into_a_pipe_on_windows(tmp_path: Path, command: str) -> None:
    with MemoryServer() as etcd, etcd.connect() as client:
        for key in ("k世/a".encode(), b"k\xff/a"):
            client.put(key, "v")
        done = run_on("win32", tmp_path, "-m", "trioetcd", command, f"--endpoints={etcd.endpoints[0]}")
    assert done.returncode == 0, done.stderr
    assert re.findall(r"k\S+/", done.stdout) == ["k世/", r"k\xff/"]


@pytest.mark.parametrize(
    ("platform", "line", "reason"),
    [
        ("darwin", "serve --log-outputs=systemd/journal", "cannot connect to the journal"),
        ("win32", "cluster 1", "on Windows"),
        ("win32", "get k --endpoints=unix://member:0", "on Windows"),
        ("win32", "grpc-proxy start --listen-addr=127.0.0.1:0 --metrics-addr=unix://m:0 --endpoints=:1", "on Windows"),
        ("win32", "standby promote --fence-source --switch=true --endpoints=127.0.0.1:1", "on Windows"),
    ],
)
def test_a_feature_of_another_platform_is_refused(tmp_path: Path, platform: str, line: str, reason: str) -> None:
    done = run_on(platform, tmp_path, "-m", "trioetcd", *line.split())
    assert done.returncode != 0
    assert reason in done.stderr.splitlines()[-1]
    assert "Traceback" not in done.stderr
    assert [*tmp_path.iterdir()] == []
