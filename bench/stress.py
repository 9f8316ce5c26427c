"""Failures and overload, as seen by a bystander that writes, reads and renews a lease.

The bystander and the load run in separate processes of etcd's Go client, over mutual TLS. Both servers keep their
default timeouts. A bystander waits for each call, so after a leader failure it shows the fate of requests in flight. A
separate process measures how soon the cluster accepts new writes.

RESULTS.md describes the scenarios. Those named `heavy-*` are in `floods/`.
"""

import signal
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from bench.clusters import secured_cluster
from bench.floods import report as floods
from bench.go_generator import LOADS, GoGenerator
from bench.measure import BenchError, status_bytes, wait_until_idle
from bench.options import Options
from bench.tables import Figures, table
from tests.harness.calls import status, wait_for, wait_leader
from tests.harness.certificates import Certificates
from tests.harness.relays import Relays
from tests.harness.servers import Server, running

OBJECTS = 6_500  # 30 MB
FAILOVER_CALLERS = 16
SETTLE_SECONDS = 0.5
"""How long the bystander runs before and after the stress."""


class Outcome(NamedTuple):
    """What one process observed. `disturbed_at` is the Unix time at which its last slow or failed call ended."""

    calls: int
    errors: int
    last_error: str
    duplicates: int
    worst_seconds: float
    disturbed_at: float


class Cluster(NamedTuple):
    servers: list[Server]
    certificates: Certificates
    relays: Relays | None
    options: Options

    @contextmanager
    def start_go(self, servers: list[Server], scenario: str, size: int) -> Iterator[Callable[[], Outcome]]:
        """Set up a scenario of the Go program, and yield the function that completes it."""
        generator = GoGenerator(
            servers,
            self.certificates,
            objects=max(100, round(OBJECTS * self.options.scale)),
            seconds=self.options.seconds,
            log_path=servers[0].directory / f"{scenario}.log",
        )
        with closing(generator):
            generator.exchange(f"{scenario} {size}")
            yield lambda: Outcome(**generator.exchange("run"))

    def by_role(self) -> list[Server]:
        """Return the leader, followed by the followers."""
        leader = wait_leader(self.servers)
        return sorted(self.servers, key=lambda server: server is not leader)

    def peak_rss_mb(self) -> float:
        return max(status_bytes(server.pid, "VmHWM") for server in self.servers) / 1e6


def measure(options: Options) -> dict[str, Any]:
    samples: dict[str, dict[str, list[Figures]]] = {}
    for name in options.scenarios:
        samples[name] = {kind: [] for kind in options.kinds}
        for number in range(options.rounds):
            for kind in options.kinds[::-1] if number % 2 else options.kinds:
                for figures in _run_round(name, kind, options):
                    samples[name][kind].append(figures)
                    print(f"round {number + 1}  {kind:8}  {name}  {figures}", flush=True)
    return {"settings": {"members": 3, "rounds": options.rounds, "scale": options.scale}, "samples": samples}


def measure_rates(options: Options) -> dict[str, Any]:
    names = [name for name in options.scenarios if name in floods.SCENARIOS]
    if not names:
        raise BenchError("`flood-rates` runs only the scenarios that are named `heavy-*`")
    return floods.compare_rates(names, options.kinds, seconds=options.seconds, turns=options.turns)


def _run_round(name: str, kind: str, options: Options) -> Iterator[Figures]:
    if name in floods.SCENARIOS:
        yield from floods.run_round(name, kind, options.seconds)
        return
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-stress-")))
        servers, certificates = secured_cluster(kind, 3, folder)
        relays = Relays(servers) if name == "partition" else None
        if relays is not None:
            stack.enter_context(relays.running())
        stack.enter_context(running(*servers))
        cluster = Cluster(servers, certificates, relays, options)
        if name in LOADS:
            yield _overload(cluster, name)
        elif name == "restart":
            yield _restart_all(cluster)
        else:
            for _ in range(options.faults):
                yield _fail_leader(cluster, _LEADER_FAULTS[name])


def _overload(cluster: Cluster, name: str) -> Figures:
    servers = cluster.by_role()
    with cluster.start_go(servers, name, max(1, round(LOADS[name] * cluster.options.scale))) as run_load:
        if name != "expiry":  # its leases are about to expire
            wait_until_idle([server.pid for server in servers])
        with cluster.start_go(servers, "bystander", len(servers)) as stop_bystander:
            time.sleep(SETTLE_SECONDS)
            began = time.time()
            load = run_load()
            figures = _finish(stop_bystander, began, ended=time.time())
    return figures | {"peak_rss_mb": cluster.peak_rss_mb(), "load_calls": load.calls, "load_errors": load.errors}


def _restart_all(cluster: Cluster) -> Figures:
    with cluster.start_go(cluster.servers, "balanced-bystander", FAILOVER_CALLERS) as stop_bystander:
        time.sleep(SETTLE_SECONDS)
        began = time.time()
        for server in cluster.by_role():
            server.stop()
            server.spawn()
            server.wait_ready()
            time.sleep(2)  # exceeds the client's first reconnection delay
        return _finish(stop_bystander, began, ended=time.time()) | {"peak_rss_mb": cluster.peak_rss_mb()}


def _fail_leader(cluster: Cluster, fault: Callable[[Cluster, Server], Any]) -> Figures:
    leader, *followers = cluster.by_role()
    failed_id = status(leader)["header"]["member_id"]

    def has_new_leader() -> bool | None:
        return all(status(one).get("leader", failed_id) != failed_id for one in followers) or None

    with (
        cluster.start_go(followers, "new-writes", len(followers)) as write_until_accepted,
        cluster.start_go(followers, "bystander", FAILOVER_CALLERS) as stop_bystander,
    ):
        time.sleep(SETTLE_SECONDS)
        began = time.time()
        with fault(cluster, leader):
            accepted_at = write_until_accepted().disturbed_at
            wait_for(has_new_leader, "a new leader", seconds_max=30, every=0.05)
            figures = _finish(stop_bystander, began, ended=began)
    leader.wait_ready()
    wait_for(
        lambda: len({status(one).get("leader") for one in cluster.servers}) == 1 or None, "one leader", seconds_max=30
    )
    return figures | {"first_write_seconds": round(accepted_at - began, 3), "peak_rss_mb": cluster.peak_rss_mb()}


def _finish(stop_bystander: Callable[[], Outcome], began: float, *, ended: float) -> Figures:
    time.sleep(SETTLE_SECONDS)
    seen = stop_bystander()
    if seen.errors:
        print(f"the bystander's last error: {seen.last_error}")
    return {
        "worst_seconds": seen.worst_seconds,
        "errors": seen.errors,
        "duplicates": seen.duplicates,
        "duration_seconds": round(max(ended, seen.disturbed_at) - began, 3),
    }


@contextmanager
def _killed(cluster: Cluster, leader: Server) -> Iterator[None]:
    leader.kill()
    yield
    leader.spawn()


@contextmanager
def _frozen(cluster: Cluster, leader: Server) -> Iterator[None]:
    leader.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        leader.process.send_signal(signal.SIGCONT)


@contextmanager
def _partitioned(cluster: Cluster, leader: Server) -> Iterator[None]:
    others = [server.name for server in cluster.servers if server is not leader]
    cluster.relays.cuts |= {link for other in others for link in ((leader.name, other), (other, leader.name))}
    try:
        yield
    finally:
        cluster.relays.cuts.clear()


_LEADER_FAULTS = {"kill": _killed, "freeze": _frozen, "partition": _partitioned}


def page(result: dict[str, Any]) -> str:
    failovers = {name: kinds for name, kinds in result["samples"].items() if name in _LEADER_FAULTS}
    heavy = {name: kinds for name, kinds in result["samples"].items() if name in floods.SCENARIOS}
    others = {name: kinds for name, kinds in result["samples"].items() if name not in failovers | heavy}
    parts = ((_failovers, failovers), (_overloads, others), (floods.page, heavy))
    return "\n\n".join(show(samples) for show, samples in parts if samples)


def _failovers(samples: dict[str, dict[str, list[Figures]]]) -> str:
    return _table(samples, ("first new write, s: median (range)",), _first_write)


def _overloads(samples: dict[str, dict[str, list[Figures]]]) -> str:
    return _table(samples, ("duration, s", "peak RSS, MB", "load: failed / calls"), _load)


def _table(
    samples: dict[str, dict[str, list[Figures]]],
    more_columns: tuple[str, ...],
    more_cells: Callable[[list[Figures]], tuple[str, ...]],
) -> str:
    rows = [
        (name, kind, str(len(runs)), *_bystander(runs), *more_cells(runs))
        for name, kinds in samples.items()
        for kind, runs in kinds.items()
    ]
    bystander = ("worst latency, s: median (max)", "errors", "duplicated writes")
    return table(("scenario", "server", "runs", *bystander, *more_columns), rows)


def _bystander(runs: list[Figures]) -> tuple[str, ...]:
    worst = [run["worst_seconds"] for run in runs]
    return f"{statistics.median(worst):.2f} ({max(worst):.2f})", _total(runs, "errors"), _total(runs, "duplicates")


def _first_write(runs: list[Figures]) -> tuple[str, ...]:
    seconds = [run["first_write_seconds"] for run in runs]
    return (f"{statistics.median(seconds):.2f} ({min(seconds):.2f} to {max(seconds):.2f})",)


def _load(runs: list[Figures]) -> tuple[str, ...]:
    return (
        f"{statistics.median(run['duration_seconds'] for run in runs):.1f}",
        f"{max(run['peak_rss_mb'] for run in runs):,.0f}",
        f"{_total(runs, 'load_errors')} / {_total(runs, 'load_calls')}" if "load_calls" in runs[0] else "",
    )


def _total(runs: list[Figures], name: str) -> str:
    return f"{sum(run[name] for run in runs):,}"
