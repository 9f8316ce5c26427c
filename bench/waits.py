"""Measures how long one large request delays other clients, and whether it causes an election."""

from __future__ import annotations

import json
import os
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from typing import Any, Final, NamedTuple, Self

from bench import generator
from bench.clusters import cluster
from bench.lines import table
from bench.measure import BenchError
from bench.options import Options
from bench.requests import b64, http_request
from tests.harness.calls import status
from tests.harness.servers import Server

MEMBERS: Final = 3
SHARES: Final = (100, 10, 1)  # Divisors of the key count: each request runs on 1%, 10% and 100% of the keys.
VALUE_BYTES: Final = 80  # 100 bytes with the key.
PUTS_PER_TRANSACTION: Final = 128
PAUSE_SECONDS: Final = 0.002
AFTER_SECONDS: Final = 0.5  # Background work can delay other clients after the response.
AFTER_SECONDS_PER_KEY: Final = 10e-6  # Added per deleted key, because a deletion continues after its response.
SILENCE_SECONDS_MAX: Final = 300.0
LEASE: Final = 77
PROBED_KEY: Final = b64(b"probe")

PROBES: Final = {
    "put": http_request("/v3/kv/put", {"key": PROBED_KEY, "value": PROBED_KEY}),
    "read": http_request("/v3/kv/range", {"key": PROBED_KEY}),
    "serializable read": http_request("/v3/kv/range", {"key": PROBED_KEY, "serializable": True}),
}


class Refused(Exception):
    """The server responded to a large request with 503. This is reported as a result, not as a failure."""


class Answered(NamedTuple):
    """The timing of one probe request. `ok` is True if it got a 200 response."""

    sent: float
    ended: float
    ok: bool


class Probe:
    """A thread that sends small requests one after another."""

    def __init__(self, address: tuple[str, int], request: bytes) -> None:
        self.answers: list[Answered] = []
        self._address = address
        self._request = request
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()

    def _run(self) -> None:
        connection: socket.socket | None = None
        while not self._ended.wait(PAUSE_SECONDS):
            sent = time.perf_counter()
            try:
                if connection is None:
                    connection = socket.create_connection(self._address, timeout=SILENCE_SECONDS_MAX)
                    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                connection.sendall(self._request)
                answer = connection.recv(1 << 16)
            except OSError:
                answer = b""
            if not answer:
                connection = None
            self.answers.append(Answered(sent, time.perf_counter(), answer.startswith(b"HTTP/1.1 200")))

    def wait_answered(self, moment: float) -> None:
        """Wait until a request sent after `moment` has completed, which implies that all earlier ones have."""
        while not self.answers or self.answers[-1].sent < moment:
            time.sleep(PAUSE_SECONDS)

    def longest(self, start: float, end: float) -> tuple[float, int]:
        """Return the highest latency in milliseconds and the number of failures within an interval."""
        during = [one for one in self.answers if one.ended >= start and one.sent <= end]
        return max([one.ended - one.sent for one in during], default=0.0) * 1e3, sum(not one.ok for one in during)


def run_large(address: tuple[str, int], request: bytes, until: bytes | None = None) -> int:
    """Send a request, read the response to its end or until it contains `until`, and return its size."""
    request = request.replace(b"\r\n", b"\r\nConnection: close\r\n", 1)
    buffer, size, tail = bytearray(1 << 20), 0, b""
    with socket.create_connection(address, timeout=SILENCE_SECONDS_MAX) as connection:
        connection.sendall(request)
        while received := connection.recv_into(buffer):
            if not size and buffer.startswith(b"HTTP/1.1 503"):
                raise Refused
            if not size and not buffer.startswith(b"HTTP/1.1 200"):
                raise BenchError(f"a large request returned {bytes(buffer[:received])[:300]!r}")
            size += received
            if until is not None:
                tail = tail[-len(until) :] + buffer[:received]
                if until in tail:
                    return size
    if not size or until is not None:
        raise BenchError("the response to a large request was incomplete")
    return size


def _key(number: int) -> bytes:
    return b"waits/%014d" % number


def _fill(address: tuple[str, int], count: int, lease: int = 0) -> None:
    """Write `count` keys and flush the page cache, because later write-back would delay fsyncs."""
    generator.send_all(address, _puts(count, lease))
    os.sync()


def _puts(count: int, lease: int) -> Iterator[bytes]:
    """Yield transactions that write `count` keys in scattered order."""
    order = [number * 7919 % count for number in range(count)]
    for start in range(0, count, PUTS_PER_TRANSACTION):
        puts = [
            {"request_put": {"key": b64(_key(number)), "value": b64(b"%080d" % (number * 31 % 1009)), "lease": lease}}
            for number in order[start : start + PUTS_PER_TRANSACTION]
        ]
        yield http_request("/v3/kv/txn", {"success": puts})


def _requests(last_revision: int) -> dict[str, bytes]:
    """Return the read-only large requests by name."""
    everything = {"key": b64(b"waits/"), "range_end": b64(b"waits0")}
    sort = {"sort_order": "DESCEND", "limit": 5}
    return {
        "range over all keys": http_request("/v3/kv/range", everything),
        "top 5 by mod revision": http_request("/v3/kv/range", {**everything, **sort, "sort_target": "MOD"}),
        "top 5 by value": http_request("/v3/kv/range", {**everything, **sort, "sort_target": "VALUE"}),
        "count at an earlier revision": http_request(
            "/v3/kv/range", {**everything, "count_only": True, "revision": last_revision - 1}
        ),
        "transaction reading all keys": http_request("/v3/kv/txn", {"success": [{"request_range": everything}]}),
        "hash": http_request("/v3/maintenance/hash", {}),
        "snapshot": http_request("/v3/maintenance/snapshot", {}),
    }


class Waits:
    """Runs each large request against one cluster with `count` keys."""

    def __init__(self, leader: Server, count: int) -> None:
        self.found: dict[str, dict[str, Any]] = {}
        self._leader = leader
        self._count = count
        self._probes: dict[str, Probe] = {}

    def run(self) -> None:
        """Write the keys, then read, delete and compact them. Write them again with a lease, and revoke it."""
        address = self._leader.address
        _fill(address, self._count)
        everything = {"key": b64(b"waits/"), "range_end": b64(b"waits0")}
        revision = int(status(self._leader)["header"]["revision"])
        with ExitStack() as stack:
            self._probes = {name: stack.enter_context(Probe(address, request)) for name, request in PROBES.items()}
            for name, request in _requests(revision).items():
                self.measure(name, partial(run_large, address, request))
            watch = {"create_request": {**everything, "start_revision": 1}}
            last = b'"mod_revision":"%d"' % revision
            request = http_request("/v3/watch", watch)
            self.measure("watch from the first revision", partial(run_large, address, request, last))
            delete = http_request("/v3/kv/deleterange", everything)
            self.measure("delete all keys", lambda: run_large(address, delete), deleted=self._count)
            now = status(self._leader)["header"]["revision"]
            compact = http_request("/v3/kv/compaction", {"revision": now, "physical": True})
            self.measure("compact all history", partial(run_large, address, compact))
        generator.send_all(address, [http_request("/v3/lease/grant", {"ID": LEASE, "TTL": 36_000})])
        _fill(address, self._count, LEASE)
        with ExitStack() as stack:
            self._probes = {name: stack.enter_context(Probe(address, request)) for name, request in PROBES.items()}
            revoke = http_request("/v3/lease/revoke", {"ID": LEASE})
            self.measure("revoke a lease on all keys", lambda: run_large(address, revoke), deleted=self._count)

    def measure(self, name: str, work: Callable[[], object], *, deleted: int = 0) -> None:
        """Record the duration of one large request and the highest latency of each probe."""
        after_seconds = AFTER_SECONDS + deleted * AFTER_SECONDS_PER_KEY
        time.sleep(AFTER_SECONDS)
        term = status(self._leader)["raftTerm"]
        refused = False
        start = time.perf_counter()
        try:
            work()
        except Refused:  # etcd times out on a large deletion but still completes it.
            refused = True
        end = time.perf_counter()
        time.sleep(after_seconds)
        for client in self._probes.values():
            client.wait_answered(end + after_seconds)
        found: dict[str, Any] = {"seconds": end - start, "refused": refused}
        errors = 0
        for probe, client in self._probes.items():
            found[probe], failed = client.longest(start, end + after_seconds)
            errors += failed
        found["errors"] = errors
        found["elections"] = int(status(self._leader)["raftTerm"]) - int(term)
        self.found[name] = found
        print(f"    {self._leader.kind:8} {self._count:9,} {name:32} {json.dumps(found)}", flush=True)


def measure(options: Options) -> dict[str, Any]:
    sizes = [max(PUTS_PER_TRANSACTION, options.keys // share) for share in SHARES]
    found: dict[str, dict[str, Any]] = {}
    for size in sizes:
        for kind in options.kinds:
            with cluster(kind, MEMBERS, filled=False) as (leader, _):
                waits = Waits(leader, size)
                waits.run()
            found.setdefault(str(size), {})[kind] = waits.found
    return {"settings": {"members": MEMBERS, "key and value, bytes": 100}, "sizes": found}


def page(results: dict[str, Any]) -> str:
    return "\n\n".join(_size_table(int(size), kinds) for size, kinds in results["sizes"].items()) + (
        "\n\nEach cell shows the highest latency in ms of another client's put / linearizable read / serializable"
        "\nread, from the start of the request until 0.5 s (plus 10 µs per deleted key) after its end. The duration"
        "\nof the request is in parentheses. `!` marks an election or errors for other clients, and `refused` means"
        "\nthat the large request itself failed."
    )


def _size_table(size: int, kinds: dict[str, Any]) -> str:
    names = list(next(iter(kinds.values())))
    rows = [[name, *(_cell(found[name]) for found in kinds.values())] for name in names]
    return f"{size:,} keys\n\n" + table(["request", *kinds], rows)


def _cell(found: dict[str, Any]) -> str:
    waits = " / ".join(f"{found[probe]:,.0f}" for probe in PROBES)
    refused = ", refused" if found.get("refused") else ""
    return f"{waits} ({found['seconds']:.2f} s{refused}){' !' if found['errors'] or found['elections'] else ''}"
