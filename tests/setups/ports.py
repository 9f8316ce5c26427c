"""Ports for the tables, which use thousands. In the harness's range, they could take those of a stopped member."""

import os
import socket
from contextlib import suppress
from itertools import cycle

_PER_WORKER = 1000
_FIRST = 24_000 + int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")) % 8 * _PER_WORKER
_ports = cycle(range(_FIRST, _FIRST + _PER_WORKER))


def new_port() -> int:
    while True:
        with socket.socket() as probe, suppress(OSError):
            probe.bind(("127.0.0.1", port := next(_ports)))
            return port
