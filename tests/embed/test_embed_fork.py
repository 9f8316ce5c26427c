"""A host program that forks, as Gunicorn and Celery do."""

import signal
import subprocess
import sys

import pytest

from trioetcd.embed.blocking import embed

_HOST = """
import os, signal, sys
from trioetcd.embed.blocking import embed

with embed("data") as client:
    client.put("k", "v")
    if not os.fork():
        print("forked", flush=True)
        sys.stdin.read()
        os._exit(0)
    if sys.argv[1] == "sigterm":
        signal.raise_signal(signal.SIGTERM)
"""


@pytest.mark.process
@pytest.mark.parametrize(("end", "code"), [("exit", 0), ("sigterm", -signal.SIGTERM)])
def test_a_child_that_outlives_the_member_does_not_keep_its_directory_locked(tmp_path, end, code):
    command = [sys.executable, "-c", _HOST, end]
    with subprocess.Popen(command, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as host:
        assert host.stdout.readline() == b"forked\n"
        assert host.wait() == code
        with embed(tmp_path / "data") as client:
            assert client.get_value("k") == b"v"
