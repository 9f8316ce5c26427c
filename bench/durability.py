"""Checks that every acknowledged write survives `kill -9`, with and without losing the page cache.

All members are killed at a seeded random time while many connections write. `tests.harness.page_cache` simulates
the loss of the page cache.
"""

from __future__ import annotations

import base64
import itertools
import random
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from bench import generator
from bench.lines import table
from bench.measure import BenchError
from bench.options import Options
from bench.requests import VALUE_BYTES, b64, http_request, put
from tests.harness.calls import call, wait_leader
from tests.harness.page_cache import lose_database_tail
from tests.harness.servers import Server, cluster_of, running, trioetcd_command

CONNECTIONS = 64
PAGE_KEYS = 5_000
KILL_AFTER_SECONDS = (0.5, 2.0)


@dataclass(frozen=True, kw_only=True)
class Case:
    members: int
    kills: int
    lose_page_cache: bool

    @property
    def title(self) -> str:
        return "kill -9 and a lost page cache" if self.lose_page_cache else "kill -9"


FIRST_WRITE_SECONDS_MAX = 60.0

CASES = tuple(Case(members=members, kills=2, lose_page_cache=lost) for members in (1, 3) for lost in (False, True))


@dataclass
class Writer:
    """Writes new keys in a closed loop. Keys and values derive from a sequence number, so only numbers are stored."""

    numbers: Iterator[int] = field(default_factory=itertools.count)
    sent: list[int] = field(default_factory=list)
    acknowledged: set[int] = field(default_factory=set)
    writes: threading.Event = field(default_factory=threading.Event)
    """Set by the first acknowledgement after each start."""

    def write_until_killed(self, server: Server) -> None:
        self.sent.clear()
        with suppress(generator.ServerGone):
            generator.Loop(self._requests(), self._on_response).run(server.address, CONNECTIONS)

    def _requests(self) -> Iterator[bytes]:
        for number in self.numbers:
            self.sent.append(number)
            yield request_of(number)

    def _on_response(self, position: int) -> None:
        self.acknowledged.add(self.sent[position])
        self.writes.set()


def key_of(number: int) -> bytes:
    return b"d%09d" % number


def value_of(number: int) -> bytes:
    return (b"%d." % number).ljust(VALUE_BYTES, b"v")


def request_of(number: int) -> bytes:
    """Return a plain put for odd numbers and a transaction for even ones."""
    if number % 2:
        return put(key_of(number), value_of(number))
    operation = {"request_put": {"key": b64(key_of(number)), "value": b64(value_of(number))}}
    return http_request("/v3/kv/txn", {"success": [operation]})


def measure(options: Options) -> dict[str, Any]:
    found = []
    for case in CASES:
        result = run_case(case)
        found.append({"title": case.title, "members": case.members, "kills": case.kills} | result)
        print(f"{case.title}, members {case.members}: {result}", flush=True)
    return {"settings": {"connections": CONNECTIONS}, "cases": found}


def run_case(
    case: Case, *, flags: Sequence[str] = (), after: tuple[float, float] = KILL_AFTER_SECONDS, seed: int = 1
) -> dict[str, int]:
    """Alternate between writing and killing. Raises `BenchError` if an acknowledged write is lost."""
    rng, writer, lost = random.Random(seed), Writer(), 0
    with tempfile.TemporaryDirectory(prefix="bench-durability-") as directory:
        servers = cluster_of("trioetcd", Path(directory), count=case.members, extra=flags)
        if case.lose_page_cache:
            servers = [_under_page_cache(server) for server in servers]
        for _ in range(case.kills):
            with running(*servers):
                check(wait_leader(servers), writer.acknowledged)
                leader = wait_leader(servers)
                writer.writes.clear()
                killer = threading.Thread(target=_kill_later, args=(writer, rng.uniform(*after), servers))
                killer.start()
                writer.write_until_killed(leader)
                killer.join()
            if case.lose_page_cache:
                lost += sum(lose_database_tail(server.data_dir) for server in servers)
        with running(*servers):
            for server in servers:
                check(server, writer.acknowledged)
    return {"acknowledged": len(writer.acknowledged), "database_bytes_lost": lost}


def check(server: Server, acknowledged: set[int]) -> None:
    """Raise `BenchError` if an acknowledged write is missing or any value is wrong."""
    found = dict(stored(server))
    missing = [number for number in acknowledged if number not in found]
    changed = [number for number, value in found.items() if value != value_of(number)]
    if missing or changed:
        raise BenchError(
            f"{server.name}: {len(missing)} of {len(acknowledged)} acknowledged writes are missing "
            f"(the first is {min(missing, default=None)}) and {len(changed)} have the wrong value"
        )


def stored(server: Server) -> Iterator[tuple[int, bytes]]:
    """Yield all stored writes, using paged linearizable reads."""
    start, end = b"d", b"e"
    while True:
        answer = call(server, "/v3/kv/range", {"key": b64(start), "range_end": b64(end), "limit": str(PAGE_KEYS)})
        kvs = [(base64.b64decode(kv["key"]), base64.b64decode(kv["value"])) for kv in answer.get("kvs", [])]
        yield from ((int(key[1:]), value) for key, value in kvs)
        if not answer.get("more"):
            return
        start = kvs[-1][0] + b"\0"


def _under_page_cache(server: Server) -> Server:
    plain = trioetcd_command()
    assert list(server.command[: len(plain)]) == plain, f"expected {plain} and flags, got {server.command}"
    return replace(server, command=[plain[0], "-m", "tests.harness.page_cache", *server.command[len(plain) :]])


def _kill_later(writer: Writer, seconds: float, servers: Sequence[Server]) -> None:
    """Start the delay at the first acknowledgement, which can be late on a busy machine."""
    writer.writes.wait(FIRST_WRITE_SECONDS_MAX)
    time.sleep(seconds)
    _kill(*servers)


def _kill(*servers: Server) -> None:
    for server in servers:
        assert server.process is not None, f"{server.name} is not running"
        server.process.kill()
    for server in servers:
        server.kill()


def page(results: dict[str, Any]) -> str:
    rows = [
        (case["title"], str(case["members"]), str(case["kills"]), f"{case['acknowledged']:,}", "0")
        for case in results["cases"]
    ]
    return table(("fault", "members", "kills", "acknowledged writes", "lost"), rows) + (
        "\n\nAll members are killed together while 64 connections send puts and transactions. Losing the page cache"
        "\ndiscards all unsynced data. A missing or altered write fails the benchmark."
    )
