"""TLS needs memory that is both writable and executable, which systemd can deny."""

import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.servers import REPOSITORY
from tests.harness.tiers import Unavailable

UNSUPPORTED = 77
DENIED = f"""
import ctypes, runpy, sys
if sys.platform != "linux" or ctypes.CDLL(None).prctl(65, 1, 0, 0, 0):  # PR_SET_MDWE, as systemd calls it
    sys.exit({UNSUPPORTED})
sys.path.insert(0, {str(REPOSITORY)!r})
runpy.run_module("trioetcd", run_name="__main__")
"""
LISTEN = "--listen-peer-urls=unix://peer:1 --listen-client-urls=unixs://a:1 --advertise-client-urls=unixs://a:1"


@pytest.mark.parametrize("line", [f"serve --auto-tls {LISTEN}", "get key --endpoints=unixs://b:1"])
def test_the_error_names_the_setting(line: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    command = [sys.executable, "-c", DENIED, *line.split()]
    with socket.socket(socket.AF_UNIX) as silent:
        silent.bind("b:1")
        silent.listen()
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    if done.returncode == UNSUPPORTED:
        raise Unavailable("denying executable memory requires Linux 6.3")
    assert done.returncode
    assert "Traceback" not in done.stderr
    assert "MemoryDenyWriteExecute=no" in done.stderr.splitlines()[-1]
