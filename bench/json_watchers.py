"""The cost of many JSON watchers of one key, which two clients write at the same moment.

This shows the full cost of the gaps in `trioetcd/frontend/http/line_gaps.py`, because every watcher needs one, and the
writes are rare enough for their budget. An operation is one event at one watcher. Its latency includes the put.
"""

import math
import selectors
import socket
import time
from collections.abc import Sequence
from contextlib import ExitStack

from bench.generator import SILENCE_SECONDS_MAX, ServerGone
from bench.measure import BenchError, percentile, precise_cpu_seconds
from bench.requests import b64, http_request
from bench.tables import Figures
from tests.harness.servers import Server

WATCHERS = 300
COLUMNS = {"cpu_us": "CPU µs/op", "p50_ms": "p50 ms", "p99_ms": "p99 ms"}
_WRITERS = 2
_INTERVAL_SECONDS = 1.0
_WATCH = http_request("/v3/watch", {"create_request": {"key": b64(b"watched")}})
_PUT = http_request("/v3/kv/put", {"key": b64(b"watched"), "value": b64(bytes(100))})


def turn(server: Server, seconds: float) -> Figures:
    with ExitStack() as stack:
        watchers = [stack.enter_context(socket.create_connection(server.address)) for _ in range(WATCHERS)]
        writers = [stack.enter_context(socket.create_connection(server.address)) for _ in range(_WRITERS)]
        for watcher in watchers:
            watcher.sendall(_WATCH)
        _arrival_times(watchers, b'"created"', 1)
        latencies: list[float] = []
        cpu_seconds = 0.0
        for _ in range(math.ceil(seconds / _INTERVAL_SECONDS)):
            time.sleep(_INTERVAL_SECONDS)
            cpu_before, sent_at = precise_cpu_seconds(server.pid), time.perf_counter()
            for writer in writers:
                writer.sendall(_PUT)
            latencies += (at - sent_at for at in _arrival_times(watchers, b'"mod_revision"', _WRITERS))
            _arrival_times(writers, b"HTTP/1.1 200", 1)
            cpu_seconds += precise_cpu_seconds(server.pid) - cpu_before
    latencies.sort()
    return {
        "cpu_us": cpu_seconds / len(latencies) * 1e6,
        "p50_ms": percentile(latencies, 0.5) * 1e3,
        "p99_ms": percentile(latencies, 0.99) * 1e3,
    }


def _arrival_times(connections: Sequence[socket.socket], marker: bytes, count: int) -> list[float]:
    """Read until every connection has received `marker` `count` times, and return the time of each arrival."""
    times: list[float] = []
    with selectors.DefaultSelector() as selector:
        for connection in connections:
            selector.register(connection, selectors.EVENT_READ, (connection, bytearray()))
        while waiting := len(selector.get_map()):
            if not (ready := selector.select(SILENCE_SECONDS_MAX)):
                raise BenchError(f"{waiting} connections did not receive {marker!r} within {SILENCE_SECONDS_MAX} s")
            for key, _ in ready:
                connection, received = key.data
                if not (data := connection.recv(1 << 16)):
                    raise ServerGone("the server closed a connection")
                before = received.count(marker)
                received += data
                times += [time.perf_counter()] * (received.count(marker) - before)
                if received.count(marker) >= count:
                    selector.unregister(connection)
    return times
