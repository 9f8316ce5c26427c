"""Keep many leases alive with etcd's Go client, while the members are far apart and other clients load them.

The client connects to the leader, a follower and the gRPC proxy in turn. `tests/node/leases/test_many_leases.py`
checks the same on virtual time, where the load costs no CPU.
"""
# ruff: noqa: T201

import argparse
import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.request import urlopen

from tests.harness.calls import status, wait_for, wait_leader
from tests.harness.programs import program
from tests.harness.relays import Relays
from tests.harness.servers import Server, cluster_of, free_ports, healthy, running

ROUTES = {"leader": 10_000, "follower": 10_000, "proxy": 5_000}
"""The number of leases on each route. docs/PROXY.md states the proxy's."""
LOADS = (
    ("put", "--val-size=1024", "--key-space-size=1000"),
    ("range", "\x01", "\x7f", "--limit=10"),
)


@contextmanager
def background(*command: object) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen([*map(str, command)], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def endpoint(route: str, members: list[Server]) -> Iterator[str]:
    leader = wait_leader(members)
    follower = next(member for member in members if member is not leader)
    if route != "proxy":
        yield (leader if route == "leader" else follower).client_url
        return
    (port,) = free_ports(1)
    flags = f"--endpoints={follower.client_url}", f"--listen-addr=127.0.0.1:{port}"
    with background(sys.executable, "-m", "trioetcd", "grpc-proxy", "start", *flags):
        wait_for(lambda: healthy(("127.0.0.1", port)) or None, "the proxy to be healthy", seconds_max=60, every=0.1)
        yield f"http://127.0.0.1:{port}"


def sum_metric(members: list[Server], name: str) -> float:
    pages = (urlopen(f"{member.client_url}/metrics").read().decode() for member in members)
    return sum(float(re.findall(rf"^{name} (\S+)", page, re.MULTILINE)[0]) for page in pages)


def run(route: str, arguments: argparse.Namespace) -> bool:
    with TemporaryDirectory() as folder, ExitStack() as stack:
        members = cluster_of(arguments.server, Path(folder), count=3, extra=["--auto-compaction-retention=10s"])
        stack.enter_context(Relays(members, delay_seconds=arguments.rtt_ms / 2000).running())
        stack.enter_context(running(*members))
        url = stack.enter_context(endpoint(route, members))
        targets = ",".join(member.client_url for member in members)
        flags = f"--endpoints={targets}", "--conns=3", f"--clients={arguments.clients}", "--total=10000000"
        loads = [stack.enter_context(background(program("benchmark"), *load, *flags)) for load in LOADS]
        leases = arguments.leases or ROUTES[route]
        variables = {"ENDPOINTS": url, "LEASES": str(leases), "KEEP_SECONDS": str(arguments.seconds)}
        began = time.monotonic()
        command = [program("clientv3"), "-test.run=^TestManyLeases$", "-test.v", "-test.timeout=10m"]
        done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, check=False)
        seconds = time.monotonic() - began
        assert all(load.poll() is None for load in loads), "a load generator exited before the run ended"
        writes = int(status(members[0])["header"]["revision"])
        reads = sum_metric(members, "etcd_mvcc_range_total")
        print(f"{route}: {leases} leases, {writes / seconds:.0f} writes and {reads / seconds:.0f} reads per second")
        cores = [sum_metric([member], "process_cpu_seconds_total") / seconds for member in members]
        print("CPU of the members, in cores:", *(f"{one:.2f}" for one in cores))
        print(done.stdout, flush=True)
        return done.returncode == 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.process.many_leases", description=__doc__)
    parser.add_argument("--route", action="append", choices=ROUTES, help="default: all")
    parser.add_argument("--leases", type=int, help=f"default: {ROUTES}")
    parser.add_argument("--seconds", type=int, default=30, help="how long to keep the leases, whose TTL is 10 s")
    parser.add_argument("--rtt-ms", type=float, default=50, help="the round-trip time between members")
    parser.add_argument("--clients", type=int, default=128, help="the number of writers, and of readers")
    parser.add_argument("--server", choices=("trioetcd", "newest-etcd"), default="trioetcd")
    arguments = parser.parse_args()
    return sum(not run(route, arguments) for route in arguments.route or ROUTES)


if __name__ == "__main__":
    sys.exit(main())
