"""Waits of other clients while one large request runs, and whether the leader stays in office."""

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
SHARES: Final = (100, 10, 1)  # of the number of keys: each request is tried on a hundredth, a tenth, and all
VALUE_BYTES: Final = 80  # with a key of 20: 100 bytes
PUTS_A_TRANSACTION: Final = 128
PAUSE_SECONDS: Final = 0.002
AFTER_SECONDS: Final = 0.5  # what a large request leaves behind may still hold up others
AFTER_SECONDS_A_KEY: Final = 10e-6  # the same of a deletion, whose work goes on behind its answer
SILENCE_SECONDS_MAX: Final = 300.0
LEASE: Final = 77
PROBED_KEY: Final = b64(b"probe")

PROBES: Final = {
    "put": http_request("/v3/kv/put", {"key": PROBED_KEY, "value": PROBED_KEY}),
    "read": http_request("/v3/kv/range", {"key": PROBED_KEY}),
    "serializable read": http_request("/v3/kv/range", {"key": PROBED_KEY, "serializable": True}),
}


class Refused(Exception):
    """A server that gave up a large request with 503: a figure of this piece, not a failure of it."""


class Answered(NamedTuple):
    """One small request of another client; `ok` is False for an answer that is no 200, or none."""

    sent: float
    ended: float
    ok: bool


class Probe:
    """A client that sends one small request after the other, in a thread of its own."""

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
        """Return once a request that was sent after a moment has its answer: so has what was waiting before."""
        while not self.answers or self.answers[-1].sent < moment:
            time.sleep(PAUSE_SECONDS)

    def longest(self, start: float, end: float) -> tuple[float, int]:
        """The longest wait in milliseconds of those between two times, and how many got no answer or an error."""
        during = [one for one in self.answers if one.ended >= start and one.sent <= end]
        return max([one.ended - one.sent for one in during], default=0.0) * 1e3, sum(not one.ok for one in during)


def run_large(address: tuple[str, int], request: bytes, until: bytes | None = None) -> int:
    """Send a request and read the answer to its end, or until it holds `until`; return its bytes."""
    request = request.replace(b"\r\n", b"\r\nConnection: close\r\n", 1)
    buffer, size, tail = bytearray(1 << 20), 0, b""
    with socket.create_connection(address, timeout=SILENCE_SECONDS_MAX) as connection:
        connection.sendall(request)
        while received := connection.recv_into(buffer):
            if not size and buffer.startswith(b"HTTP/1.1 503"):
                raise Refused
            if not size and not buffer.startswith(b"HTTP/1.1 200"):
                raise BenchError(f"a large request was answered with {bytes(buffer[:received])[:300]!r}")
            size += received
            if until is not None:
                tail = tail[-len(until) :] + buffer[:received]
                if until in tail:
                    return size
    if not size or until is not None:
        raise BenchError("a large request was not answered to its end")
    return size


def _key(number: int) -> bytes:
    return b"waits/%014d" % number


def _fill(address: tuple[str, int], count: int, lease: int = 0) -> None:
    """Put so many keys, and wait until the disk has them: what writes them back late delays any sync."""
    generator.send_all(address, _puts(count, lease))
    os.sync()


def _puts(count: int, lease: int) -> Iterator[bytes]:
    """So many keys, as they come to mind: in no order."""
    order = [number * 7919 % count for number in range(count)]
    for start in range(0, count, PUTS_A_TRANSACTION):
        puts = [
            {"request_put": {"key": b64(_key(number)), "value": b64(b"%080d" % (number * 31 % 1009)), "lease": lease}}
            for number in order[start : start + PUTS_A_TRANSACTION]
        ]
        yield http_request("/v3/kv/txn", {"success": puts})


def _requests(last_revision: int) -> dict[str, bytes]:
    """The large requests that change nothing."""
    everything = {"key": b64(b"waits/"), "range_end": b64(b"waits0")}
    sort = {"sort_order": "DESCEND", "limit": 5}
    return {
        "range of all": http_request("/v3/kv/range", everything),
        "the 5 changed last": http_request("/v3/kv/range", {**everything, **sort, "sort_target": "MOD"}),
        "the 5 greatest values": http_request("/v3/kv/range", {**everything, **sort, "sort_target": "VALUE"}),
        "count at an earlier revision": http_request(
            "/v3/kv/range", {**everything, "count_only": True, "revision": last_revision - 1}
        ),
        "transaction that reads all": http_request("/v3/kv/txn", {"success": [{"request_range": everything}]}),
        "hash of everything": http_request("/v3/maintenance/hash", {}),
        "snapshot": http_request("/v3/maintenance/snapshot", {}),
    }


class Waits:
    """One cluster with so many keys, under one large request after the other."""

    def __init__(self, leader: Server, count: int) -> None:
        self.found: dict[str, dict[str, Any]] = {}
        self._leader = leader
        self._count = count
        self._probes: dict[str, Probe] = {}

    def run(self) -> None:
        """Fill, read in every way, delete, compact; fill again on a lease, and revoke that."""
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
            self.measure("deletion of all", lambda: run_large(address, delete), deleted=self._count)
            now = status(self._leader)["header"]["revision"]
            compact = http_request("/v3/kv/compaction", {"revision": now, "physical": True})
            self.measure("compaction of all", partial(run_large, address, compact))
        generator.send_all(address, [http_request("/v3/lease/grant", {"ID": LEASE, "TTL": 36_000})])
        _fill(address, self._count, LEASE)
        with ExitStack() as stack:
            self._probes = {name: stack.enter_context(Probe(address, request)) for name, request in PROBES.items()}
            revoke = http_request("/v3/lease/revoke", {"ID": LEASE})
            self.measure("revocation of a lease with all", lambda: run_large(address, revoke), deleted=self._count)

    def measure(self, name: str, work: Callable[[], object], *, deleted: int = 0) -> None:
        """One large request, which deletes so many keys: its own time, and the longest wait of each probe."""
        after_seconds = AFTER_SECONDS + deleted * AFTER_SECONDS_A_KEY
        time.sleep(AFTER_SECONDS)
        term = status(self._leader)["raftTerm"]
        refused = False
        start = time.perf_counter()
        try:
            work()
        except Refused:  # etcd gives up a large deletion after some seconds, and finishes it all the same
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
    """Every size, both servers, three members each."""
    sizes = [max(PUTS_A_TRANSACTION, options.keys // share) for share in SHARES]
    found: dict[str, dict[str, Any]] = {}
    for size in sizes:
        for kind in options.kinds:
            with cluster(kind, MEMBERS, filled=False) as (leader, _):
                waits = Waits(leader, size)
                waits.run()
            found.setdefault(str(size), {})[kind] = waits.found
    return {"settings": {"members": MEMBERS, "key and value, bytes": 100}, "sizes": found}


def page(told: dict[str, Any]) -> str:
    """A table a size: a row a request, the longest waits of the three other clients in milliseconds."""
    return "\n\n".join(_size_table(int(size), kinds) for size, kinds in told["sizes"].items()) + (
        "\n\nEach cell: the longest wait in ms of another client's put / linearizable read / serializable read, from"
        "\nthe begin of the request to half a second after its end, and 10 us more for each key that it deletes; in"
        "\nbrackets the seconds of the request itself."
        "\n`!`: another leader was elected meanwhile, or others were answered with errors; `refused`: the large request"
        "\ngot an error instead of its result."
    )


def _size_table(size: int, kinds: dict[str, Any]) -> str:
    names = list(next(iter(kinds.values())))
    rows = [[name, *(_cell(found[name]) for found in kinds.values())] for name in names]
    return f"{size:,} keys\n\n" + table(["request", *kinds], rows)


def _cell(found: dict[str, Any]) -> str:
    waits = " / ".join(f"{found[probe]:,.0f}" for probe in PROBES)
    refused = ", refused" if found.get("refused") else ""
    return f"{waits} ({found['seconds']:.2f} s{refused}){' !' if found['errors'] or found['elections'] else ''}"
