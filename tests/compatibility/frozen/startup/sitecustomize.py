"""Python imports this at the start of a process that has the variables of `members.variables`."""

import json
import os
import socket
import time

_PORTS = dict(json.loads(os.environ["FROZEN_PEER_PORTS"]))
_OFFSET_SECONDS = float(os.environ["FROZEN_CLOCK_OFFSET_SECONDS"])
_connect, _time = socket.socket.connect, time.time


def _connect_to_real_port(self, address):
    if isinstance(address, tuple):
        host, port, *rest = address
        address = (host, _PORTS.get(port, port), *rest)
    return _connect(self, address)


socket.socket.connect = _connect_to_real_port
time.time = lambda: _time() + _OFFSET_SECONDS
