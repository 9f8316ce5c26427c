"""The process in which work is counted: three production members and their clients, in lockstep.

It reads its settings from standard input and prints the counts, both as JSON. It uses only the parts of trioetcd that
every revision since 0.4.0 has, because it also measures those revisions.
"""

import json
import os
import ssl
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any

import trio

from bench.work.counting import mark
from bench.work.lockstep import Lockstep, Loop, make_tcp_repeatable
from bench.work.traffic import LINES, Traffic, open_traffic, repeat
from tests.harness.work import Counts
from trioetcd.api import messages as m
from trioetcd.config.build import member_config
from trioetcd.config.sources import look_up
from trioetcd.log import null_logger
from trioetcd.node.environment import RunBlocking
from trioetcd.nursery_server import run_member
from trioetcd.production.environment import production_environment
from trioetcd.testing.simulation import seeded_scheduler

_SETTLE_SECONDS = 0.02
"""Lets the members finish what an operation leaves behind, such as closing a connection."""
_PHASE_SECONDS = 0.25
"""Counting starts this long after a whole second, so that a short line is not charged a second's periodic tasks."""


class Member(Loop):
    """A member's event loop, which counts its work while `label` is set."""

    def __init__(self, lockstep: Lockstep, flags: dict[str, str]) -> None:
        super().__init__(lockstep)
        self._flags = flags
        self.is_up = False
        self.counts = Counts()
        self.label = self._marked = ""

    async def serve(self) -> None:
        config, epoch = member_config(look_up(self._flags, {})), int(time.time())
        real = production_environment(config, log=null_logger())

        def in_lockstep(run: RunBlocking) -> RunBlocking:
            return lambda job: run(self.held(job))

        @contextmanager
        def open_wal_thread() -> Iterator[RunBlocking]:
            with real.open_wal_thread() as run:
                yield in_lockstep(run)

        environment = replace(
            real,
            random=Random(config.name),
            wall_seconds=lambda: epoch + self.current_time(),
            stopwatch=self.current_time,
            run_blocking=in_lockstep(real.run_blocking),
            open_wal_thread=open_wal_thread,
            is_processor_scarce=lambda: True,  # busy polling spends time, not work
            contains_defects=False,
        )
        if run_probe := getattr(real, "run_probe", None):  # 0.4.0 has none
            environment = replace(environment, run_probe=in_lockstep(run_probe))
        await run_member(config, environment=environment, stop=trio.Event(), task_status=self)

    def started(self, _view: object) -> None:
        self.is_up = True

    def begin_turn(self) -> None:
        if self._marked != self.label:
            self._marked = self.label
            mark(self.label)
            sys.settrace(self.counts.trace if self.label else None)

    @contextmanager
    def job_context(self) -> Iterator[None]:
        mark(self.label)
        sys.settrace(self.counts.trace if self.label else None)
        try:
            yield
        finally:
            sys.settrace(None)


async def count_line(name: str, traffic: Traffic, members: list[Member]) -> list[dict[str, Any]]:
    line = LINES[name]
    statuses = [await one.call("Maintenance/Status", m.StatusRequest(), m.StatusResponse) for one in traffic.channels]
    async with line.prepare(traffic) as operation:
        await repeat(operation, range(6 * line.callers), callers=line.callers)  # fills caches
        await trio.sleep_until(int(trio.current_time()) + 2 + _PHASE_SECONDS)
        for number, member in enumerate(members):
            member.counts, member.label = Counts(), f"{name}/{number}"
        with seeded_scheduler(0):  # the order of tasks does not depend on earlier lines
            await repeat(operation, range(line.operations), callers=line.callers)
        await trio.sleep(_SETTLE_SECONDS)
        counts = [member.counts.by_function(without=(str(Path(__file__).parent),)) for member in members]
        for member in members:
            member.label = ""
    return [
        {"is_leader": status.leader == status.header.member_id, "functions": functions}
        for status, functions in zip(statuses, counts, strict=True)
    ]


def main() -> None:
    settings, lockstep, results = json.load(sys.stdin), Lockstep(), {}
    members = [Member(lockstep, flags) for flags in settings["members"]]
    context = ssl.create_default_context(cafile=settings["tls"]["CACERT"])
    context.load_cert_chain(settings["tls"]["CERT"], settings["tls"]["KEY"])

    async def send_traffic() -> None:
        with trio.fail_after(600):
            while not all(member.is_up for member in members):  # noqa: ASYNC110 # they run in other event loops
                await trio.sleep(1)
            await trio.sleep(10)  # the election, and the entries that a new cluster writes
            async with open_traffic(settings["ports"], settings["http_ports"], context) as traffic:
                for name in settings["lines"]:
                    results[name] = await count_line(name, traffic, members)

    make_tcp_repeatable()
    with seeded_scheduler(0):
        for member in members:
            lockstep.start(member, member.serve)
        lockstep.start(clients := Loop(lockstep), send_traffic)
        lockstep.run_until_exit(clients)
    print(json.dumps(results), flush=True)
    os._exit(0)  # the members are still waiting for their turns


if __name__ == "__main__":
    main()
