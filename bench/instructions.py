"""Instructions in user space that one operation costs a member, counted by `valgrind --tool=callgrind`.

No other program touches these figures, so they tell what a change is worth where times only tell what a machine was
doing. They depend on the Python that runs the member, which the table names.

Each connection sends its next request as soon as all have their answers. Under valgrind members run up to a hundred
times slower than in life. What happens by the clock, such as ticks and delayed commit notices, would be counted that
much too often; so their clocks nearly stand still (`slowed_member`). Busy polling is off, as it goes on until the next
request comes, with time that nobody wants: so a lone request costs what it takes to sleep and to be woken for it.

Valgrind does not know Python's functions. So other members, without it, count their bytecodes by layer under the same
load. C code (JSON, msgpack, LevelDB) has none: a layer that uses much of it costs more than its share of bytecodes.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from bench import generator
from bench.lines import table
from bench.measure import BenchError
from bench.options import Options
from bench.package_layers import NAMES
from bench.requests import fill
from bench.slowed_member import COUNT, SLOW_DOWN
from bench.workloads import RequestWorkload, workload_of
from tests.harness.calls import call, status, wait_for, wait_leader
from tests.harness.servers import Server, cluster_of
from tests.harness.wire import Connection

START_SECONDS_MAX = 180.0
ANSWER_SECONDS_MAX = 60.0
SLOWDOWN = 1000
FORWARDS_SECONDS = 2.5
"""After two election timeouts no follower counts as one that forwards proposals; else it would as long as the clock
stands still."""
MEMORY = Path("/dev/shm")  # a folder of its own is made in it
"""Where the data lie: a slow disk would let a thread make the syncs, which takes more instructions."""
TOTAL = re.compile(r"^totals: (\d+)", re.MULTILINE)


class Load(NamedTuple):
    """So many rounds of one request from each connection, after as many as warm the member up."""

    workload: str
    connections: int
    rounds: int
    warm_rounds: int


LOADS = (
    Load("put", 1, 400, 100),
    Load("range", 1, 400, 100),
    Load("put", 64, 20, 5),
    Load("range", 64, 20, 5),
    Load("txn", 64, 20, 5),
)


class SlowedMember:
    """A member whose clock can be slowed."""

    def __init__(self, server: Server, directory: Path) -> None:
        """Change how `server` is started."""
        self.server = server
        self.counts = directory / f"{server.name}.json"
        python, *module, command = server.command[:4]
        assert module == ["-m", "trioetcd"], f"{server.command} does not start the module trioetcd"
        slowed = (python, "-m", "bench.slowed_member", str(SLOWDOWN), str(self.counts), command)
        server.command = [*slowed, *server.command[4:]]

    def slow_down(self) -> None:
        """Let the clock be as slow as the member."""
        self.send(SLOW_DOWN)

    def send(self, number: int) -> None:
        """Tell the member something."""
        assert self.server.process is not None
        self.server.process.send_signal(number)


class InstructionCounter(SlowedMember):
    """Runs a member under callgrind."""

    def __init__(self, server: Server, directory: Path) -> None:
        super().__init__(server, directory)
        self._directory = directory
        self._counted = 0
        output = f"--callgrind-out-file={directory}/{server.name}.count"
        server.command = ["valgrind", "--tool=callgrind", "--instr-atstart=no", output, *server.command]

    def start(self) -> None:
        """Count from now on."""
        if not self._counted:
            self._control("-i", "on")
        self._take()

    def stop(self) -> dict[str, int]:
        """The instructions since `start`."""
        return {"instructions": self._take()}

    def _take(self) -> int:
        self._control("-d")
        files = sorted(self._directory.glob(f"{self.server.name}.count*"))
        totals = [found for file in files if (found := TOTAL.search(file.read_text()))]
        counted = sum(int(found[1]) for found in totals)
        taken, self._counted = counted - self._counted, counted
        return taken

    def _control(self, *arguments: str) -> None:
        command = ["callgrind_control", *arguments, str(self.server.pid)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        if "OK" not in done.stdout:
            raise BenchError(f"{' '.join(command)} failed:\n{done.stdout}{done.stderr}")


class BytecodeCounter(SlowedMember):
    """Lets a member count its bytecodes."""

    def start(self) -> None:
        """Count from now on."""
        self.send(COUNT)

    def stop(self) -> dict[str, int]:
        """The bytecodes since `start`, by layer."""
        self.send(COUNT)
        wait_for(lambda: self.counts.exists() or None, "a count of bytecodes", seconds_max=ANSWER_SECONDS_MAX)
        counts: dict[str, int] = json.loads(self.counts.read_text())
        self.counts.unlink()
        return counts


Counter = InstructionCounter | BytecodeCounter


def measure(options: Options) -> dict[str, Any]:
    """One member, then leader and a follower of three."""
    found: dict[tuple[int, Load, str], dict[str, float]] = {}
    for members in (1, 3):
        for kind in (InstructionCounter, BytecodeCounter):
            with counted_cluster(members, kind, options) as (leader, counters):
                for load in LOADS:
                    for role, counts in count(leader, counters, load).items():
                        found.setdefault((members, load, role), {}).update(counts)
                        told = f"{sum(counts.values()):,.0f} {'instructions' if len(counts) == 1 else 'bytecodes'}"
                        print(f"{load.workload} at {load.connections}, {role} of {members}: {told}", flush=True)
    costs = [
        {"members": members, "role": role, "workload": load.workload, "connections": load.connections, "counts": counts}
        for (members, load, role), counts in found.items()
    ]
    return {"settings": {"python": sys.version.partition(" ")[0], "build": sys.version}, "costs": costs}


@contextmanager
def counted_cluster(members: int, kind: type[Counter], options: Options) -> Iterator[tuple[Server, dict[str, Counter]]]:
    """A fresh cluster whose first member leads; it is counted, and so is the second."""
    with tempfile.TemporaryDirectory(prefix="bench-instructions-", dir=MEMORY if MEMORY.exists() else None) as name:
        directory = Path(name)
        flags = [*options.flags("trioetcd"), "--busy-poll=false"]
        servers = cluster_of("trioetcd", directory, count=members, extra=flags)
        counters = {
            role: kind(server, directory) for role, server in zip(("leader", "follower"), servers, strict=False)
        }
        others = [SlowedMember(server, directory) for server in servers[len(counters) :]]
        for server in servers:
            server.spawn()
        with running_already(servers):
            leader = wait_leader(servers)
            if leader is not servers[0]:
                call(leader, "/v3/maintenance/transfer-leadership", {"targetID": member_id(servers[0])})
                leader = wait_leader(servers)
            generator.send_all(leader.address, fill())
            time.sleep(FORWARDS_SECONDS)
            for member in (*counters.values(), *others):
                member.slow_down()
            yield leader, counters


@contextmanager
def running_already(servers: Sequence[Server]) -> Iterator[None]:
    """Wait until all are ready, and stop them on the way out."""
    try:
        for server in servers:
            server.wait_ready(START_SECONDS_MAX)
        yield
    finally:
        for server in servers:
            server.stop()


def member_id(server: Server) -> str:
    """As the API writes it."""
    return str(status(server)["header"]["member_id"])


def count(leader: Server, counters: dict[str, Counter], load: Load) -> dict[str, dict[str, float]]:
    """Return the instructions that one operation costs each member that is counted."""
    workload = workload_of(load.workload)
    assert isinstance(workload, RequestWorkload)
    requests = iter(workload.requests())
    with ExitStack() as stack:
        open_one = (Connection(leader.address, ANSWER_SECONDS_MAX) for _ in range(load.connections))
        connections = [stack.enter_context(connection) for connection in open_one]

        def send(rounds: int) -> None:
            for _ in range(rounds):
                for connection in connections:
                    connection.send(next(requests))
                for connection in connections:
                    if (answer := connection.read_answer()).status != 200:
                        raise BenchError(f"{load.workload} was answered with {answer.status}: {answer.body[:300]!r}")

        send(load.warm_rounds)
        for counter in counters.values():
            counter.start()
        send(load.rounds)
        operations = load.rounds * load.connections
        return {
            role: {what: amount / operations for what, amount in counter.stop().items()}
            for role, counter in counters.items()
        }


def title_of(line: dict[str, Any]) -> str:
    """The operation, and on several members whose share of it."""
    return f"{line['workload']} at {line['connections']}" + (f", {line['role']} of 3" if line["members"] > 1 else "")


def page(told: dict[str, Any]) -> str:
    """Thousands of instructions, and bytecodes by layer."""
    costs = told["costs"]
    titles = [title_of(line) for line in costs]
    counts = [line["counts"] for line in costs]
    rows = [
        ("instructions, thousands", *(f"{each['instructions'] / 1e3:,.0f}" for each in counts)),
        ("bytecodes", *(f"{sum(each[name] for name in NAMES):,.0f}" for each in counts)),
        *((f"of these: {name}", *(f"{each[name]:,.0f}" for each in counts)) for name in NAMES),
    ]
    return (
        "Instructions in user space that one operation costs a member, and Python's bytecodes by layer, with "
        f"Python {told['settings']['python']}.\n\n{table(('', *titles), rows)}\n\n"
        "One follower confirms a range. Where the one that is counted has next to nothing, it was the other."
    )
