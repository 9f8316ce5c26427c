"""Maintenance of a large store, beside a steady writer: a snapshot, a hash, and a follower that has to catch up.

All clusters start on the same old store. They take each step in turn, as in `workloads`. The catch-up is
repeated on a tenth of the objects, to show whether the transfer depends on the size of the store.
"""

import re
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, ExitStack, closing, contextmanager, suppress
from functools import cache, partial
from pathlib import Path
from random import Random
from statistics import median
from typing import Any, NamedTuple

import trio

from bench.clusters import secured_cluster
from bench.measure import BenchError, Usage, wait_until_idle
from bench.options import Options
from bench.tables import table
from tests.harness import old_store
from tests.harness.calls import call, status, wait_for, wait_leader
from tests.harness.certificates import Certificates
from tests.harness.programs import program
from tests.harness.servers import Server, ServerError, http_connection
from trioetcd import client as etcd

OBJECTS = 200_000
MISSED_UPDATES = 15_000
"""`--scale` multiplies both. etcd sends a snapshot only if the follower has missed more than 5,000."""
BYSTANDER_VALUE_BYTES = 4096
BYSTANDER_INTERVAL_SECONDS = 0.01
STEP_SECONDS_MAX = 600.0

_VALUE_BYTES = range(1 << 10, 8 << 10)
_FIELDS = (b"app.kubernetes.io/instance", b"controller-revision-hash", b"terminationMessagePolicy", b"containerID")

Connection = AbstractAsyncContextManager[etcd.Client]


class Subject(NamedTuple):
    name: str
    servers: list[Server]
    certificates: Certificates
    folder: Path
    objects: int
    missed_updates: int


Prepare = Callable[[Subject, Server], Callable[[], None]]
"""Does the unmeasured setup, and returns the step."""


def measure(options: Options) -> dict[str, Any]:
    objects = int(OBJECTS * options.scale)
    samples = _measure_steps(options, STEPS, objects) | _measure_steps(options, SMALL_STORE_STEPS, objects // 10)
    return {"settings": {"objects": objects, "rounds": options.rounds}, "samples": samples}


def _measure_steps(options: Options, steps: dict[str, Prepare], objects: int) -> dict[str, Any]:
    objects = max(100, objects)
    samples: dict[str, dict[str, list[dict[str, float]]]] = {
        step: {name: [] for name in options.kinds} for step in steps
    }
    with ExitStack() as stack:
        missed_updates = int(MISSED_UPDATES * options.scale)
        subjects = [stack.enter_context(_filled(name, objects, missed_updates)) for name in options.kinds]
        for number in range(options.rounds):
            for step, prepare in steps.items():
                for subject in subjects[::-1] if number % 2 else subjects:
                    figures = _measure_step(subject, prepare)
                    samples[step][subject.name].append(figures)
                    progress = ", ".join(f"{name} {value:.2f}" for name, value in figures.items())
                    print(f"round {number + 1}  {subject.name:8}  {step:14}  {progress}", flush=True)
    return samples


@contextmanager
def _filled(name: str, objects: int, missed_updates: int) -> Iterator[Subject]:
    with tempfile.TemporaryDirectory(prefix="bench-maintenance-") as directory:
        servers, certificates = secured_cluster(name, 3, Path(directory))
        pairs = ((_key(number).encode(), _value(number)) for number in range(objects))
        with old_store.serving(servers, pairs, objects):
            yield Subject(name, servers, certificates, Path(directory), objects, missed_updates)


def _measure_step(subject: Subject, prepare: Prepare) -> dict[str, float]:
    """Run a step at the leader. CPU time covers all members, including the bystander's writes."""
    leader = wait_leader(subject.servers)
    step = prepare(subject, leader)
    stopped = [server for server in subject.servers if server.exit_code() is not None]
    pids = [server.pid for server in subject.servers if server not in stopped]
    wait_until_idle(pids)
    before, sent_before = Usage.of(*pids).cpu_seconds, _sent_bytes(leader)
    seconds, slowest = trio.run(_beside_writes, _connect(leader, subject.certificates), step)
    cpu_seconds = Usage.of(*(server.pid for server in subject.servers)).cpu_seconds - before
    (subject.folder / "snapshot.db").unlink(missing_ok=True)
    sent = _sent_bytes(leader) - sent_before
    sent_mb = sum(sent[int(status(server)["header"]["member_id"])] for server in stopped) / 1e6
    return {"seconds": seconds, "cpu_seconds": cpu_seconds, "slowest_write": slowest, "sent_mb": sent_mb}


def _sent_bytes(server: Server) -> Counter[int]:
    """Return what a member has sent to each peer, including snapshots."""
    with closing(http_connection(server.http_address, tls=server.tls, seconds_max=30)) as connection:
        connection.request("GET", "/metrics")
        text = connection.getresponse().read().decode()
    found = re.findall(r'^etcd_network_peer_sent_bytes_total\{To="(\w+)"\} (\S+)$', text, re.MULTILINE)
    return Counter({int(peer, 16): int(float(value)) for peer, value in found})


async def _beside_writes(connection: Connection, step: Callable[[], None]) -> tuple[float, float]:
    """Return the duration of a step, and of the slowest write meanwhile."""
    latencies = []

    async def write() -> None:
        started = time.monotonic()
        await client.put("/bystander", _pool()[:BYSTANDER_VALUE_BYTES])
        latencies.append(time.monotonic() - started)

    async def write_steadily() -> None:
        while True:
            writes.start_soon(write)
            await trio.sleep(BYSTANDER_INTERVAL_SECONDS)

    async with connection as client, trio.open_nursery() as writes:
        await client.get("/bystander")  # connects
        async with trio.open_nursery() as nursery:
            nursery.start_soon(write_steadily)
            began = time.monotonic()
            await trio.to_thread.run_sync(step)
            seconds = time.monotonic() - began
            nursery.cancel_scope.cancel()
    return seconds, max(latencies)


def _snapshot(subject: Subject, leader: Server) -> Callable[[], None]:
    return partial(_etcdctl, subject, leader, "snapshot", "save", str(subject.folder / "snapshot.db"))


def _snapshot_to_memory(subject: Subject, leader: Server) -> Callable[[], None]:
    """As for a client on another host, whose final fsync of the file cannot stall the members' disk."""

    def save() -> None:
        with tempfile.TemporaryDirectory(prefix="bench-maintenance-", dir="/dev/shm") as folder:
            _etcdctl(subject, leader, "snapshot", "save", f"{folder}/snapshot.db")

    return save


def _hash(subject: Subject, leader: Server) -> Callable[[], None]:
    return partial(_etcdctl, subject, leader, "endpoint", "hashkv")


def _catch_up(subject: Subject, leader: Server) -> Callable[[], None]:
    """Stop a follower during many updates. The step starts it, and ends with its first linearizable read."""
    follower = next(server for server in subject.servers if server is not leader)
    follower.stop()

    async def update(client: etcd.Client, number: int) -> None:
        await client.put(_key(number * 13 % subject.objects), _value(subject.objects + number))

    trio.run(_repeat, _connect(leader, subject.certificates), update, subject.missed_updates, 64)

    def read() -> object:
        with suppress(OSError, ServerError):  # it is not listening yet, or has not caught up
            return call(follower, "/v3/kv/range", {"key": "AA=="})
        if follower.exit_code() is not None:
            raise BenchError(f"the follower of {subject.name} has exited:\n{follower.log_tail()}")
        return None

    def start() -> None:
        follower.spawn()
        wait_for(read, "the follower to catch up", seconds_max=STEP_SECONDS_MAX, every=0.1)

    return start


STEPS: dict[str, Prepare] = {
    "snapshot": _snapshot,
    "to memory": _snapshot_to_memory,
    "hashkv": _hash,
    "catch-up": _catch_up,
}
SMALL_STORE_STEPS: dict[str, Prepare] = {"catch-up, 1/10": _catch_up}


def _etcdctl(subject: Subject, server: Server, *arguments: str) -> None:
    files = subject.certificates
    flags = [f"--cacert={files.ca}", f"--cert={files.certificate}", f"--key={files.key}"]
    flags += [f"--endpoints={server.client_url}", f"--command-timeout={STEP_SECONDS_MAX:.0f}s"]
    done = subprocess.run([program("etcdctl"), *flags, *arguments], capture_output=True, text=True, check=False)
    if done.returncode:
        raise BenchError(f"etcdctl {' '.join(arguments)} failed on {subject.name}:\n{done.stderr[-2000:]}")


def _connect(server: Server, certificates: Certificates) -> Connection:
    context = certificates.context
    context.set_alpn_protocols(["h2"])
    return etcd.connect([server.client_url], tls=context, transport="grpc")


async def _repeat(
    connection: Connection, operation: Callable[[etcd.Client, int], Awaitable[None]], count: int, callers: int
) -> None:
    numbers = iter(range(count))

    async def call_in_turn() -> None:
        for number in numbers:
            await operation(client, number)

    async with connection as client, trio.open_nursery() as nursery:
        for _ in range(callers):
            nursery.start_soon(call_in_turn)


@cache
def _pool() -> bytes:
    """Return text of which about half is compressible, like that of the Go generator."""
    random = Random(1)
    return b"".join(b'"%b":"%x",' % (random.choice(_FIELDS), random.getrandbits(96)) for _ in range(300_000))


def _key(number: int) -> str:
    return f"/registry/pods/namespace-{number % 97}/pod-{number}"


def _value(number: int) -> bytes:
    start = number * 1_000_003 % (len(_pool()) - _VALUE_BYTES.stop)
    return _pool()[start : start + _VALUE_BYTES[number * 7919 % len(_VALUE_BYTES)]]


def page(results: dict[str, Any]) -> str:
    rows = [
        (
            step,
            name,
            f"{median(one['seconds'] for one in runs):.1f}",
            f"{median(one['cpu_seconds'] for one in runs):.1f}",
            f"{max(one['slowest_write'] for one in runs):.2f}",
            f"{median(one['sent_mb'] for one in runs):.1f}" if runs[0]["sent_mb"] else "",
        )
        for step, by_server in results["samples"].items()
        for name, runs in by_server.items()
    ]
    return table(
        ("step", "server", "seconds", "members' CPU seconds", "slowest write, s", "sent to the follower, MB"), rows
    )
