"""Every recipe, from the threads and tasks of all three clients, while leaders are killed and partitioned.

The clients also run under anyio, in a thread pool that mixes requests, and in forked processes. Workers cancel calls,
drop unfinished blocks and collect garbage at random.

The seed chooses the operations and faults; thread scheduling still varies. `TRIOETCD_STRESS_SEEDS=10` runs more seeds.
"""

import gc
import os
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from functools import partial
from itertools import permutations
from pathlib import Path
from random import Random
from typing import Any

import pytest
import trio

from tests.client import stress
from tests.client.stress_hosts import Host, hosts
from tests.harness.relays import Relays
from tests.harness.servers import Server, cluster_of, running
from trioetcd.client import Client, EtcdError, blocking, connect, log

pytestmark = [pytest.mark.process, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]
WAIT_SECONDS_MAX = 120.0
in_thread = partial(trio.to_thread.run_sync, abandon_on_cancel=True)


async def wait_for_all(what: str, pending: Callable[[], list[object]]) -> None:
    with trio.move_on_after(WAIT_SECONDS_MAX):
        while pending():  # noqa: ASYNC110 # other threads make the progress
            await trio.sleep(0.05)
    assert not pending(), f"timed out waiting for {what}"


async def wait_progress(history: stress.History) -> None:
    """Wait until every recipe has succeeded three more times."""
    start = len(history.completed)
    await wait_for_all(
        "every recipe to succeed three more times",
        lambda: [one for one in stress.RECIPES if history.completed[start:].count(one) < 3],
    )


async def find_leader(client: Client, servers: list[Server]) -> Server:
    with trio.fail_after(WAIT_SECONDS_MAX):
        while True:
            for server in servers:
                try:
                    status = await client.at(server.client_url).status()
                except EtcdError:
                    continue
                if status.leader == status.header.member_id:
                    return server
            await trio.sleep(0.1)


async def inject_faults(servers: list[Server], relays: Relays, history: stress.History, random: Random) -> None:
    async with connect([server.client_url for server in servers], retry_seconds=0) as client:
        await wait_progress(history)
        for fault in random.sample(["kill", "partition"], 2):
            await trio.sleep(random.random())
            leader = await find_leader(client, servers)
            others = [server for server in servers if server is not leader]
            if fault == "kill":
                leader.kill()
                await find_leader(client, others)
                await wait_progress(history)
                leader.spawn()
            else:
                relays.cuts = {link for one in others for link in permutations((leader.name, one.name))}
                await find_leader(client, others)
                await wait_progress(history)
                relays.cuts = set()
            await in_thread(leader.wait_ready)
        await wait_progress(history)


@asynccontextmanager
async def forking(endpoints: list[str], seed: int) -> AsyncIterator[None]:
    """Run `stress_forks` during the block. One of its children must succeed before the block, and one after it."""
    module = "tests.client.stress_forks"
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-m", module, str(seed), *endpoints]
    process = await trio.lowlevel.open_process(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    async def wait_success() -> None:
        with trio.fail_after(WAIT_SECONDS_MAX):
            while b"succeeded" not in (output := await process.stdout.receive_some()):
                assert output, "the forking program has failed"

    try:
        await wait_success()
        yield
        await process.stdout.receive_some()  # the children that ran during the block
        await wait_success()
        await process.stdin.aclose()
        assert await process.wait() == 0
    finally:
        process.kill()
        with trio.CancelScope(shield=True):
            await process.wait()
            await process.stdin.aclose()
            await process.stdout.aclose()


async def run_programs(
    servers: list[Server], relays: Relays, seed: int, hosts: dict[str, Host], caplog: pytest.LogCaptureFixture
) -> None:
    endpoints, history = [server.client_url for server in servers], stress.History()
    programs = [stress.Program(name, host, endpoints, history, seed) for name, host in hosts.items()]

    def with_client(function: Callable[..., None], *args: Any) -> None:
        with blocking.connect(endpoints) as client:
            function(client.within(WAIT_SECONDS_MAX), *args)

    await in_thread(with_client, stress.prepare)
    async with trio.open_nursery() as nursery:
        try:
            for program in programs:
                nursery.start_soon(in_thread, program.run)
            await wait_for_all("clients to start", lambda: [one for one in programs if not one.is_ready.is_set()])
            for program in programs:
                program.may_work.set()
            async with forking(endpoints, seed):
                await inject_faults(servers, relays, history, Random(seed))
        finally:
            for program in programs:
                program.must_stop.set()
        await wait_for_all("workers to stop", lambda: [one for one in programs if not one.has_stopped.is_set()])
        await in_thread(with_client, stress.finish, history)
        nursery.cancel_scope.deadline = trio.current_time() + WAIT_SECONDS_MAX
    assert not nursery.cancel_scope.cancelled_caught, (
        "timed out waiting for the watch, mirror and election observer clients to see the final write"
    )
    await in_thread(log.flush)
    history.doubts = [message for message in caplog.messages if "may have lost" in message]
    await in_thread(with_client, stress.check, history, hosts)
    print(f"{len(history.completed)} operations, {len(history.totals)} totals, {len(history.stored)} items")  # noqa: T201
    print("longest overruns:", {name: round(max(host.overruns), 2) for name, host in hosts.items()})  # noqa: T201


@pytest.mark.parametrize("seed", range(int(os.environ.get("TRIOETCD_STRESS_SEEDS", "1"))))
@pytest.mark.parametrize("kind", ["trioetcd", "newest-etcd"])
def test_concurrency_recipes_stay_correct_when_leaders_are_killed_or_partitioned(
    kind: str, seed: int, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    servers = cluster_of(kind, tmp_path, count=3)
    relays = Relays(servers)
    gc.freeze()  # makes the workers' collections cheap
    try:
        with relays.running(), running(*servers), ThreadPoolExecutor(stress.WORKERS) as pool:
            trio.run(run_programs, servers, relays, seed, hosts(pool), caplog)
    finally:
        gc.unfreeze()
