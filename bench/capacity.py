"""One large member: load it, crash and restart it, read, compact, and add a follower that needs a snapshot."""

import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any

import trio

from bench.clusters import server_of
from bench.measure import BenchError, disk_bytes, status_bytes
from bench.options import Options
from bench.tables import side_by_side
from tests.harness.calls import call, status, wait_for
from tests.harness.servers import Server, cluster_of, running
from trioetcd import client as etcd

KEYS = 125_000
VALUE_BYTES = 8000
"""Together 1 GB, which `--scale` multiplies."""
KEYS_PER_TXN = 100
WRITERS = 4
READS = 5000
REWRITTEN_SHARE = 0.05
STEP_SECONDS_MAX = 1800.0

_POOL = Random(1).randbytes(16 << 20)


def measure(options: Options) -> dict[str, Any]:
    keys = max(1, int(KEYS * options.scale) // KEYS_PER_TXN) * KEYS_PER_TXN
    found = {}
    for kind in options.kinds:
        with tempfile.TemporaryDirectory(prefix=f"bench-{kind}-") as directory:
            quota = f"--quota-backend-bytes={max(3 * keys * VALUE_BYTES, 2 << 30)}"
            member, follower = cluster_of(server_of(kind), Path(directory), count=2, extra=[quota])
            member.command = [*member.command, f"--initial-cluster={member.name}=http://127.0.0.1:{member.peer_port}"]
            follower.command = [*follower.command, "--initial-cluster-state=existing"]
            with running(member):
                try:
                    found[kind] = _run(member, follower, keys)
                finally:
                    if follower.process is not None:
                        follower.kill()
    return {"settings": {"keys": keys, "value bytes": VALUE_BYTES}, "members": found}


def _run(member: Server, follower: Server, keys: int) -> dict[str, float]:
    figures: dict[str, float] = {}

    @contextmanager
    def step(name: str, server: Server = member) -> Iterator[None]:
        started = time.monotonic()
        yield
        figures[name] = time.monotonic() - started
        figures[f"{name}_memory"] = status_bytes(server.pid, "RssAnon") / 1e6
        print(f"{member.kind:12}{name:10}{figures[name]:.1f} s, {figures[f'{name}_memory']:.0f} MB", flush=True)

    with step("load"):
        trio.run(_write, member, keys)
    figures["disk"] = disk_bytes(member.data_dir) / 1e9
    member.kill()
    with step("restart"):
        member.spawn()
        member.wait_ready(STEP_SECONDS_MAX)
    with step("read"):
        trio.run(_read, member, keys)
    trio.run(_write, member, int(keys * REWRITTEN_SHARE))
    with step("compact"):
        request = {"revision": status(member)["header"]["revision"], "physical": True}
        call(member, "/v3/kv/compaction", request, seconds_max=STEP_SECONDS_MAX)
    with step("join", follower):
        peer_url = f"http://127.0.0.1:{follower.peer_port}"
        call(member, "/v3/cluster/member/add", {"peerURLs": [peer_url], "isLearner": True})
        target = int(status(member)["raftAppliedIndex"])
        follower.spawn()
        follower.wait_ready(STEP_SECONDS_MAX)
        wait_for(
            lambda: int(status(follower).get("raftAppliedIndex", 0)) >= target or None,
            "the follower to catch up",
            seconds_max=STEP_SECONDS_MAX,
            every=0.2,
        )
    trio.run(_read, follower, keys)
    return figures


def _key(number: int) -> str:
    return f"/capacity/{number:09}"


def _value(number: int) -> bytes:
    start = number * 7919 % (len(_POOL) - VALUE_BYTES)
    return _POOL[start : start + VALUE_BYTES]


async def _write(server: Server, keys: int) -> None:
    starts = iter(range(0, keys, KEYS_PER_TXN))

    async def write(client: etcd.Client) -> None:
        for start in starts:
            numbers = range(start, start + KEYS_PER_TXN)
            await client.txn(success=[etcd.put_op(_key(number), _value(number)) for number in numbers])

    async with etcd.connect([server.client_url]) as client, trio.open_nursery() as nursery:
        for _ in range(WRITERS):
            nursery.start_soon(write, client)


async def _read(server: Server, keys: int) -> None:
    """Verify random keys. The reads are serializable, because a learner serves no others."""
    async with etcd.connect([server.client_url]) as client:
        for number in Random(1).choices(range(keys), k=min(READS, keys)):
            found = (await client.get(_key(number), serializable=True)).kvs
            if [kv.value for kv in found] != [_value(number)]:
                raise BenchError(f"{server.kind} member {server.name} returned a wrong value for {_key(number)}")


ROWS = (
    ("load, s", "load", "{:.0f}"),
    ("data directory, GB", "disk", "{:.1f}"),
    ("restart after kill -9, s", "restart", "{:.1f}"),
    ("anonymous memory after the restart, MB", "restart_memory", "{:.0f}"),
    (f"{READS:,} random reads by one caller, s", "read", "{:.1f}"),
    (f"compaction after rewriting {REWRITTEN_SHARE:.0%}, s", "compact", "{:.1f}"),
    ("anonymous memory after the compaction, MB", "compact_memory", "{:.0f}"),
    ("start and catch-up of a new follower, s", "join", "{:.0f}"),
    ("anonymous memory of the follower, MB", "join_memory", "{:.0f}"),
)


def page(results: dict[str, Any]) -> str:
    return side_by_side(ROWS, results["members"])
