"""Measures a standby of etcd over mutual TLS: lag under load, and the write pause when it is promoted.

etcd's `benchmark` tool overwrites objects at a fixed rate until the source is fenced. Both clusters share this machine,
so check that the rate was achieved. With git revisions in `--servers`, each round measures all of them in turn, and
each revision runs the standby's members and commands. The final hash comparison is kept out of the pause at every
`--scale`, as it is by default at full size.
"""

import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from bench.clusters import QUOTA_FLAG, cluster, configure
from bench.measure import BenchError, Usage, status_bytes
from bench.options import Options
from bench.tables import table
from tests.harness.calls import wait_for
from tests.harness.certificates import Certificates
from tests.harness.programs import program
from tests.harness.servers import REPOSITORY, Server, running
from trioetcd.api.standby import StandbyRequest
from trioetcd.client import EtcdError, Tls, blocking

DATA_BYTES = 1_000_000_000
VALUE_BYTES = 4608  # the mean size in the `update` workload
STEP_SECONDS_MAX = 900
UPDATES_PER_SECOND = 400
QUOTA = (QUOTA_FLAG,)


def measure(options: Options) -> dict[str, Any]:
    members, keys = options.members or 3, max(100, int(DATA_BYTES * options.scale / VALUE_BYTES))
    runs: dict[str, list[dict[str, float]]] = {kind: [] for kind in options.kinds if kind != "etcd"}
    if not runs:
        raise BenchError("etcd cannot be a standby: add trioetcd or a git revision to --servers")
    for number in range(options.rounds):
        for kind in list(runs)[:: -1 if number % 2 else 1]:
            runs[kind].append(measure_once(kind, members, keys, 5 * options.seconds))
    settings = {"members": members, "data MB": keys * VALUE_BYTES // 10**6, "updates/s": UPDATES_PER_SECOND}
    return {"settings": settings, "runs": runs}


def measure_once(kind: str, members: int, keys: int, seconds: float) -> dict[str, float]:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-standby-")))
        certificates = Certificates(folder)
        tls = [f"--{name.lower()}={path}" for name, path in certificates.variables.items()]
        _, source = stack.enter_context(cluster("etcd", members, extra=QUOTA, certificates=certificates))
        put = [program("benchmark"), "put", f"--endpoints={urls(source)}", *tls, "--conns=3", "--clients=32"]
        put += [f"--val-size={VALUE_BYTES}", "--key-size=48", f"--key-space-size={keys}"]
        run([*put, "--sequential-keys", f"--total={keys}"])

        standby = configure(kind, members, folder, QUOTA)
        trioetcd = standby[0].command[: standby[0].command.index("serve")]
        certificates.secure(standby)
        run([*trioetcd, "snapshot", "save", folder / "snapshot", f"--endpoints={urls(source)}", *tls])
        for member in standby:
            flags = [flag for flag in member.command if flag.startswith(("--name", "--data-dir", "--initial-"))]
            run([*trioetcd, "standby", "init", folder / "snapshot", *flags])
        stack.enter_context(running(*standby))
        client_tls = Tls(ca=certificates.ca, cert=certificates.certificate, key=certificates.key)
        old, new = (  # the pauses between a client's retries would count as part of the write pause
            stack.enter_context(blocking.connect(urls(servers).split(","), tls=client_tls, retry_seconds=0))
            for servers in (source, standby)
        )
        both = [f"--endpoints={urls(standby)}", f"--source-endpoints={urls(source)}", *tls]
        replicator = stack.enter_context(started([*trioetcd, "standby", "follow", *both]))
        wait_for(
            lambda: new.call(StandbyRequest()).verified_revision or None,
            "a hash check",
            seconds_max=STEP_SECONDS_MAX,
            every=0.5,
        )

        load = [*put, f"--rate={UPDATES_PER_SECOND}", f"--total={UPDATES_PER_SECOND * STEP_SECONDS_MAX}"]
        stack.enter_context(started(load, quiet=True))
        wait_for(lambda: revision(old) > keys + 1 or None, "the load to start", seconds_max=60, every=0.1)
        figures = measure_lag(old, new, replicator.pid, standby, seconds)
        promote = [*trioetcd, "standby", "promote", *both, "--fence-source", "--max-hash-pause=0s"]
        promotion = stack.enter_context(started(promote))
        figures |= measure_pause(old, new, promotion)
        figures["standby member peak RSS, MB"] = max(status_bytes(one.pid, "VmHWM") for one in standby) / 1e6
        if promotion.wait(STEP_SECONDS_MAX):
            raise BenchError("the promotion failed its final hash check")
    return figures


def measure_lag(
    old: blocking.Client, new: blocking.Client, replicator_pid: int, standby: Sequence[Server], seconds: float
) -> dict[str, float]:
    """Sample the time from a write's acknowledgement by the source until the standby serves its revision."""
    lags, began, first, cpu = [], time.monotonic(), revision(old), Usage.of(replicator_pid).cpu_seconds
    members_cpu = sum(Usage.of(one.pid).cpu_seconds for one in standby)
    while time.monotonic() < began + seconds:
        target, written_at = old.put("probe", "").header.revision, time.monotonic()
        wait_for(lambda target=target: revision(new) >= target or None, "the standby", seconds_max=STEP_SECONDS_MAX)
        lags.append(time.monotonic() - written_at)
        time.sleep(0.1)
    updates = revision(old) - first
    members_cpu = sum(Usage.of(one.pid).cpu_seconds for one in standby) - members_cpu
    return {
        "achieved updates/s": updates / (time.monotonic() - began),
        "median lag, s": statistics.median(lags),
        "maximum lag, s": max(lags),
        "all standby members' CPU, µs/update": members_cpu / updates * 1e6,
        "replicator CPU, µs/update": (Usage.of(replicator_pid).cpu_seconds - cpu) / updates * 1e6,
        "replicator peak RSS, MB": status_bytes(replicator_pid, "VmHWM") / 1e6,
    }


def measure_pause(old: blocking.Client, new: blocking.Client, promotion: subprocess.Popen[bytes]) -> dict[str, float]:
    """Write until the promotion has exited, and measure the gaps between acknowledgements.

    The pause is the gap between the two clusters. Other gaps matter too, because etcd stalls writes while it hashes.
    """
    client, last_revision, last_at = old, 0, time.monotonic()
    deadline, pause, longest_other = last_at + STEP_SECONDS_MAX, None, 0.0
    while pause is None or promotion.poll() is None:
        if promotion.poll() or time.monotonic() > deadline:
            raise BenchError("the promotion failed")
        try:
            response = client.put("probe", "", prev_kv=True)
        except EtcdError as error:
            if "corrupt" not in error.message and "is a standby" not in error.message:
                raise
            client = new
        else:
            now = time.monotonic()
            if client is old or pause is not None:
                longest_other = max(longest_other, now - last_at)
            elif response.prev_kv.mod_revision == last_revision:
                pause = now - last_at
            else:
                raise BenchError(f"the standby lacks the write at revision {last_revision}")
            last_revision, last_at = response.header.revision, now
        time.sleep(0.01)
    return {"write pause, s": pause, "longest other stall during promotion, s": longest_other}


def revision(client: blocking.Client) -> int:
    return client.get("probe", serializable=True).header.revision


def urls(servers: Sequence[Server]) -> str:
    return ",".join(server.client_url for server in servers)


def run(command: Sequence[str | Path]) -> None:
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, timeout=STEP_SECONDS_MAX, check=False)
    if done.returncode:
        raise BenchError(f"{command} failed: {done.stderr.decode(errors='replace')[-2000:]}")


@contextmanager
def started(command: Sequence[str | Path], *, quiet: bool = False) -> Iterator[subprocess.Popen[bytes]]:
    output = subprocess.DEVNULL if quiet else None
    with subprocess.Popen(command, cwd=REPOSITORY, stdout=output, stderr=output) as process:
        try:
            yield process
        finally:
            process.kill()


def page(results: dict[str, Any]) -> str:
    runs = results["runs"]
    names = next(iter(runs.values()))[0]
    rows = [(name, *(spread([one[name] for one in rounds]) for rounds in runs.values())) for name in names]
    return table(("standby of etcd: median (range)", *runs), rows)


def spread(values: Sequence[float]) -> str:
    median, low, high = (
        f"{value:,.0f}" if value >= 100 else f"{value:.3g}"
        for value in (statistics.median(values), min(values), max(values))
    )
    return f"{median} ({low} to {high})"
