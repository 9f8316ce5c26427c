"""trioetcd without the APIs that macOS and Windows lack."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.process

HERE = Path(__file__).parent


def run_on(platform: str, folder: Path, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    environment = os.environ | {"SIMULATED_PLATFORM": platform, "PYTHONPATH": str(HERE / "simulated")}
    command = [sys.executable, *arguments]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.slow
def test_the_server_runs_on_simulated_macos_and_uses_f_fullfsync(tmp_path: Path) -> None:
    done = run_on("darwin", tmp_path, HERE / "smoke.py", "server")
    assert done.returncode == 0, done.stderr
    for synced in (r"\.wal", r"\.log", "/wal"):  # the WAL, LevelDB's log, and a directory
        assert re.search(rf"^F_FULLFSYNC .*{synced}$", done.stderr, re.MULTILINE), synced


@pytest.mark.slow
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
