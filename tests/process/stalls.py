"""Stalls the disk of a real member."""

import os
import subprocess
from contextlib import contextmanager

from tests.harness.tiers import Unavailable


@contextmanager
def stalled(server, strace):
    syncs = "fsync,fdatasync"
    command = [strace, "-f", "-o", os.devnull, "-e", f"trace={syncs}", "-e", f"inject={syncs}:delay_exit=100s"]
    with subprocess.Popen([*command, "-p", str(server.pid)], stderr=subprocess.PIPE, text=True) as tracer:
        try:
            if "attached" not in (line := tracer.stderr.readline()):
                raise Unavailable(f"strace may not attach to a running process here: {line}")
            yield
        finally:
            tracer.kill()
