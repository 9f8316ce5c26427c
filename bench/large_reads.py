"""What a large range and a long queue cost a server. etcd counts the rest of a range for every read with a limit."""

from collections.abc import Awaitable, Callable
from typing import Final

import trio

from bench import readers, recipes
from bench.measure import precise_cpu_seconds, wait_until_idle
from bench.tables import table
from trioetcd.client import connect

KEYS: Final = 600_000
BACKLOGS: Final = (1000, 100_000)
TAKEN: Final = 1000


async def measure(
    port: int, pid: int, keys: int = KEYS, backlogs: tuple[int, ...] = BACKLOGS, taken: int = TAKEN
) -> dict[str, float]:
    """Return the server's CPU seconds, by scenario. A backlog has its length on average."""
    job, results = readers.Job(port, b"large/", keys, 0), {}

    async def record(name: str, run: Callable[[], Awaitable[object]]) -> None:
        await trio.to_thread.run_sync(wait_until_idle, [pid])
        before = precise_cpu_seconds(pid)
        await run()
        results[name] = precise_cpu_seconds(pid) - before

    async def take() -> None:
        for _ in range(taken):
            await client.queue(name).get()

    async with connect(job.endpoints) as client:
        for size in backlogs:
            name = f"backlog-{size}"
            await recipes.fill(client, name, size + taken // 2)
            await record(f"queue.get of {taken:,} items, {size:,} waiting", take)
        await readers.store(job)
        await record(f"one read of {keys:,} keys", lambda: client.get(job.prefix, prefix=True))
        await record(f"scan of {keys:,} keys", lambda: readers.take(client.scan(job.prefix, prefix=True), keys))
    return results


def page(servers: dict[str, dict[str, float]]) -> str:
    rows = [(kind, name, f"{seconds:.2f}") for kind, reads in servers.items() for name, seconds in reads.items()]
    return table(("server", "read", "server CPU s"), rows)
