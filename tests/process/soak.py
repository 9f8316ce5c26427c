"""Run three real members for a long time, and compare their contents with a model.

The load has small random values, deletions, leases, frequent compactions and defragmentations, slow readers, slow
backups and restarts. The first member runs without a restart until the end, so that any growth in it shows.
"""
# ruff: noqa: T201

import argparse
import json
import os
import secrets
import shutil
import socket
import tempfile
import time
from base64 import b64decode, b64encode
from collections import Counter
from contextlib import closing, suppress
from hashlib import sha256
from pathlib import Path
from random import Random
from typing import NamedTuple

from tests.harness.calls import call
from tests.harness.servers import Server, ServerError, cluster_of, running
from tests.harness.wire import Connection, encode_request
from tests.process.client import ALL_KEYS, revision_of
from trioetcd.storage.etcd_files.bolt_reader import BoltReader
from trioetcd.storage.etcd_files.state import engine_pairs
from trioetcd.storage.mvcc.records import decode_record
from trioetcd.storage.schema import REVISION_PREFIX

FLAGS = ["--max-txn-ops=2000", "--snapshot-count=100", "--snapshot-catchup-entries=10", "--max-wals=1"]
KEYS = 30_000
WEIGHTS = {"put": 200, "delete": 16, "lease": 10, "compact": 30, "defragment": 60, "read_slowly": 2, "restart": 1}
SLOW_READ_SECONDS_MAX = 15
CHECKS = 30
LEVEL_SECONDS_MIN = 900
"""Caches and the WAL take several minutes to fill, so shorter runs do not check for growth."""
_SECONDS_MAX = 120
_COUNTER = b"count"

Contents = dict[bytes, tuple[bytes, int]]  # value and mod revision by key


class Usage(NamedTuple):
    """A member's use of resources in MB. `auxiliary` is what LevelDB keeps besides tables and logs."""

    memory: float
    directory: float
    database: float
    auxiliary: float


SLACK = Usage(memory=10, directory=64, database=8, auxiliary=0.3)


class SlowRead(NamedTuple):
    """A response that has begun, and that is not read until `until`."""

    server: Server
    connection: Connection
    is_backup: bool
    expected: Contents
    until: float


def key_of(number: int) -> bytes:
    return b"/registry/configmaps/a-namespace-with-a-long-name/%05d" % number


def encoded(data: bytes) -> str:
    return b64encode(data).decode()


def request(server: Server, path: str, body: dict, *, already: str | None = None) -> dict:
    """Send an idempotent request until it succeeds. An error that contains `already` counts as success."""
    deadline = time.monotonic() + _SECONDS_MAX
    while True:
        try:
            return call(server, path, body, seconds_max=_SECONDS_MAX)
        except (OSError, ServerError) as error:
            if already is not None and already in str(error):
                return {}
            if time.monotonic() > deadline or server.exit_code() is not None:
                raise
            time.sleep(0.2)


def contents_of(response: dict) -> Contents:
    return {b64decode(kv["key"]): (b64decode(kv["value"]), int(kv["mod_revision"])) for kv in response.get("kvs", [])}


def contents_of_backup(messages: bytes, path: Path) -> Contents:
    data = b"".join(b64decode(json.loads(line)["result"]["blob"]) for line in messages.splitlines())
    assert sha256(data[:-32]).digest() == data[-32:], "the backup's SHA-256 trailer does not match its contents"
    path.write_bytes(data)
    with BoltReader(path) as database:
        kvs = (decode_record(raw) for key, raw in engine_pairs(database) if key.startswith(REVISION_PREFIX))
        return {key: (kv.value, kv.mod_revision) for key, kv in {kv.key: kv for kv in kvs}.items() if kv.version}


def expect_same(what: str, found: Contents, expected: Contents) -> None:
    wrong = [] if found == expected else [key for key in found | expected if found.get(key) != expected.get(key)]
    assert not wrong, (
        f"{len(wrong)} keys in {what} differ from the reference model; for key {wrong[0]}, "
        f"expected {expected.get(wrong[0])}, got {found.get(wrong[0])}"
    )


def usage_of(server: Server) -> Usage:
    sizes = {}
    for folder, _, names in os.walk(server.data_dir):
        for path in (Path(folder, name) for name in names):
            with suppress(FileNotFoundError):
                sizes[path] = path.stat().st_size
    database = {path: size for path, size in sizes.items() if path.parent.name.startswith("db")}
    auxiliary = [size for path, size in database.items() if path.suffix not in (".ldb", ".log")]
    memory = int(Path(f"/proc/{server.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    return Usage(
        *(round(size / 1e6, 2) for size in (memory, sum(sizes.values()), sum(database.values()), sum(auxiliary)))
    )


class Soak:
    """Sends one request at a time, so that the model is exact."""

    def __init__(self, servers: list[Server], random: Random) -> None:
        self.done: Counter[str] = Counter()
        self._servers = servers
        self._up = list(servers)
        self._random = random
        self._contents: Contents = {}
        self._leases: dict[bytes, int] = {}  # by key
        self._lease = 0  # the only lease, if it is odd
        self._revision = 1
        self._reads: list[SlowRead] = []

    def step(self, name: str | None = None) -> None:
        name = name or self._random.choices(list(WEIGHTS), list(WEIGHTS.values()))[0]
        getattr(self, name)()
        self.done[name] += 1
        self.finish_reads(lambda read: read.until < time.monotonic())

    def _request(self, path: str, body: dict, already: str | None = None) -> dict:
        return request(self._random.choice(self._up), path, body, already=already)

    def _write(self, operations: list[dict]) -> None:
        """Write exactly once: every transaction changes a counter, and requires its previous revision."""
        _, previous = self._contents.get(_COUNTER, (b"", 0))
        compare = {"key": encoded(_COUNTER), "target": "MOD", "mod_revision": previous}
        count = {"request_put": {"key": encoded(_COUNTER), "value": encoded(b"1")}}
        response = self._request("/v3/kv/txn", {"compare": [compare], "success": [count, *operations]})
        self._revision += 1
        self._contents[_COUNTER] = b"1", self._revision
        assert revision_of(response) == self._revision, (
            f"expected revision {self._revision}, got {revision_of(response)}"
        )

    def put(self) -> None:
        random = self._random
        lease = self._lease if self._lease % 2 and random.random() < 0.1 else 0
        values = {key_of(n): random.randbytes(random.randint(10, 100)) for n in random.sample(range(KEYS), 500)}
        puts = [{"key": encoded(key), "value": encoded(value), "lease": lease} for key, value in values.items()]
        self._write([{"request_put": put} for put in puts])
        for key, value in values.items():
            self._contents[key], self._leases[key] = (value, self._revision), lease

    def delete(self) -> None:
        first = self._random.randrange(KEYS)
        keys = [key_of(n) for n in range(first, first + self._random.choice([2, 200, 5000]))]
        self._write([{"request_delete_range": {"key": encoded(keys[0]), "range_end": encoded(keys[-1])}}])
        self._forget(keys[:-1])

    def _forget(self, keys: list[bytes]) -> None:
        for key in keys:
            self._contents.pop(key, None)
            self._leases.pop(key, None)

    def lease(self) -> None:
        if self._lease % 2:
            self._request("/v3/lease/revoke", {"ID": self._lease}, already="lease not found")
            keys = [key for key, lease in self._leases.items() if lease == self._lease]
            self._revision += bool(keys)
            self._forget(keys)
        else:
            self._request("/v3/lease/grant", {"ID": self._lease + 1, "TTL": 10**6}, already="already exists")
        self._lease += 1

    def compact(self) -> None:
        self._request("/v3/kv/compaction", {"revision": self._revision}, already="has been compacted")

    def defragment(self) -> None:
        self._request("/v3/maintenance/defragment", {})

    def restart(self) -> None:
        """Stop or kill a member, sometimes for so long that it needs a snapshot."""
        server = self._random.choice(self._servers[1:])
        self._up.remove(server)
        self.finish_reads(lambda read: read.server is server)
        if self._random.random() < 0.5:
            server.kill()
        else:
            assert server.stop() == 0, server.log_tail()
        for _ in range(self._random.choice([3, 3, 120])):
            self._write([])
        server.spawn()
        server.wait_ready(_SECONDS_MAX)
        self._up.append(server)
        self._check_member(server)

    def read_slowly(self) -> None:
        server, is_backup = self._random.choice(self._up), self.done["read_slowly"] % 2 == 1
        request(server, "/v3/kv/range", {"key": "AA=="})  # waits until the member has applied every write
        connection = Connection(server.address, seconds_max=_SECONDS_MAX)
        connection.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        path, body = ("/v3/maintenance/snapshot", {}) if is_backup else ("/v3/kv/range", ALL_KEYS)
        connection.send(encode_request("POST", path, json.dumps(body).encode(), None))
        connection.socket.recv(1, socket.MSG_PEEK)  # the response has begun, so its revision is fixed
        until = time.monotonic() + self._random.uniform(0, SLOW_READ_SECONDS_MAX)
        self._reads.append(SlowRead(server, connection, is_backup, dict(self._contents), until))

    def finish_reads(self, is_due) -> None:
        for read in [*filter(is_due, self._reads)]:
            self._reads.remove(read)
            with closing(read.connection):
                body = read.connection.read_answer().body
            if read.is_backup:
                found = contents_of_backup(body, read.server.directory / "backup")
            else:
                found = contents_of(json.loads(body))
            expect_same(f"a slow {'backup' if read.is_backup else 'range'} of {read.server.name}", found, read.expected)

    def _check_member(self, server: Server) -> None:
        expect_same(server.name, contents_of(request(server, "/v3/kv/range", ALL_KEYS)), self._contents)
        leases = [int(lease["ID"]) for lease in request(server, "/v3/lease/leases", {}).get("leases", [])]
        assert leases == [self._lease] * (self._lease % 2), (
            f"the lease IDs on {server.name} differ from the reference model: got {leases}"
        )

    def check(self) -> None:
        self._write([])  # the hash at the compact revision differs on a member that has restarted since
        hashes = {}
        for server in self._servers:
            self._check_member(server)
            hashes[server.name] = request(server, "/v3/maintenance/hashkv", {"revision": self._revision})["hash"]
        assert len(set(hashes.values())) == 1, f"the members' KV hashes differ at revision {self._revision}: {hashes}"


def check_level(name: str, samples: list[Usage]) -> None:
    """Compare the peaks of the second and the last third of the run."""
    third = len(samples) // 3
    before, after = (Usage(*map(max, zip(*part, strict=True))) for part in (samples[third:-third], samples[-third:]))
    print(f"{name}: peaks of {before}, then {after}")
    for field, earlier, later, slack in zip(Usage._fields, before, after, SLACK, strict=True):
        assert later <= 1.1 * earlier + slack, f"possible leak in {name}: {field} grew from {earlier} MB to {later} MB"


def cpu_seconds(servers: list[Server]) -> float:
    """Return the CPU time of this process and of all members so far."""
    ticks = [Path(f"/proc/{server.pid}/stat").read_text().rpartition(")")[2].split()[11:13] for server in servers]
    return sum(os.times()[:4]) + sum(int(one) for pair in ticks for one in pair) / os.sysconf("SC_CLK_TCK")


def run(folder: Path, *, seconds: float, seed: int, cores: float, checks: int = CHECKS) -> Counter[str]:
    """Run the load, using about `cores` CPU cores. Return how often each step was taken."""
    servers = cluster_of("trioetcd", folder, count=3, extra=FLAGS)
    soak, samples = Soak(servers, Random(seed)), {server.name: [] for server in servers}
    with running(*servers):
        for name in (*["put"] * 60, "read_slowly", "read_slowly", "delete", "compact", "defragment", "restart"):
            soak.step(name)
        started, cpu_before = time.monotonic(), cpu_seconds(servers)
        for number in range(1, checks + 1):
            peaks = [usage_of(server) for server in servers]
            while (elapsed := time.monotonic() - started) < seconds * number / checks:
                time.sleep(min(1, max(0, (cpu_seconds(servers) - cpu_before) / cores - elapsed)))
                soak.step()
                peaks = [
                    Usage(*map(max, peak, usage_of(one), strict=True)) for peak, one in zip(peaks, servers, strict=True)
                ]
            soak.check()
            for server, peak in zip(servers, peaks, strict=True):
                samples[server.name].append(peak)
            print(f"{elapsed:5.0f} s: contents and hashes match; {servers[0].name} peaked at {peaks[0]}", flush=True)
        soak.finish_reads(lambda _: True)
        for server in servers:  # a member notices a revived record only when it rebuilds its index
            assert server.stop() == 0, server.log_tail()
            server.spawn()
            server.wait_ready(_SECONDS_MAX)
        soak.check()
    print("Steps:", dict(soak.done))
    if seconds >= LEVEL_SECONDS_MIN:
        for name, found in samples.items():
            check_level(name, found)
    return soak.done


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.process.soak", description=__doc__)
    parser.add_argument("--seconds", type=float, default=1800, help="the duration (default: 1800)")
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**9), help="selects the steps, but not timing")
    parser.add_argument("--cores", type=float, default=2, help="pause to stay below this CPU use (default: 2)")
    arguments = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="soak-"))
    print(f"Seed {arguments.seed}. After a failure, the data and logs are in {folder}", flush=True)
    run(folder, seconds=arguments.seconds, seed=arguments.seed, cores=arguments.cores)
    shutil.rmtree(folder)
    print("Passed")


if __name__ == "__main__":
    main()
