"""What the queue and the lock cost a server, as workers, waiting items and unrelated keys are added.

Each worker has its own client and connection, and shares no state with the others. Transactions that write are counted
as the clients send them, including those that fail. The server's CPU time comes from /proc, so other load affects it
little.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from random import Random
from typing import Any, Final

import trio

from bench.measure import cpu_seconds
from bench.tables import table
from trioetcd.api import messages as m
from trioetcd.client import Client, connect, put_op
from trioetcd.client.client import open_channel
from trioetcd.client.operations.namespace import Namespace
from trioetcd.client.operations.txn import is_read_only

WORKERS: Final = (1, 8, 32)
SIZES: Final = (300, 20_000)
ITEMS: Final = 1000
_LOCKS: Final = 20
_PRODUCERS: Final = 32
_SECONDS_MAX: Final = 600

Figures = dict[str, float]


class _Counting(Namespace):
    transactions = 0

    async def call(self, request: object, *args: Any, **options: Any) -> Any:
        self.transactions += isinstance(request, m.TxnRequest) and not is_read_only(request)
        return await super().call(request, *args, **options)


def measure(url: str, pid: int, *, sizes: tuple[int, ...] = SIZES, items: int = ITEMS) -> dict[str, Figures]:
    """Return the cost per queue item or lock acquisition, by scenario."""
    scenarios: dict[str, Callable[[str, Client], Awaitable[Figures]]] = {}
    for workers in WORKERS:
        scenarios[f"queue, {workers} busy workers"] = partial(_busy, url, pid, workers, items)
    scenarios[f"queue, {WORKERS[-1]} idle workers"] = partial(_idle, url, pid, WORKERS[-1], items // 5)
    for size in sizes:
        scenarios[f"queue, {size:,} waiting items"] = partial(_backlog, url, pid, size, min(items, *sizes) // 2)
    for size, pattern in ((0, "item-%d"), (sizes[-1], "item-%d"), (sizes[-1], "%d")):
        scenarios[f"lock, {size:,} keys named {pattern % 123}"] = partial(_lock, pid, size, pattern)

    async def run(scenario: Callable[[Client], Awaitable[Figures]]) -> Figures:
        async with connect([url]) as client:
            with trio.fail_after(_SECONDS_MAX):
                return await scenario(client)

    results = {}
    for number, (name, scenario) in enumerate(scenarios.items()):
        results[name] = trio.run(run, partial(scenario, f"bench/{number}"))
    return results


async def _busy(url: str, pid: int, workers: int, items: int, name: str, client: Client) -> Figures:
    await fill(client, name, items)
    return await _consume(url, pid, name, workers=workers, items=items)


async def _idle(url: str, pid: int, workers: int, items: int, name: str, client: Client) -> Figures:
    """Put each item once the previous one is done. The server's CPU time includes the puts."""
    return await _consume(url, pid, name, workers=workers, items=items, put=partial(client.queue(name).put, "item"))


async def _backlog(url: str, pid: int, size: int, items: int, name: str, client: Client) -> Figures:
    """Take `items` with one worker, from a backlog whose average length is `size`."""
    await fill(client, name, size + items // 2)
    return await _consume(url, pid, name, workers=1, items=items)


async def fill(client: Client, name: str, items: int) -> None:
    numbers = iter(range(items))

    async def produce() -> None:
        for _ in numbers:
            await client.queue(name).put(b"v" * 100)

    async with trio.open_nursery() as nursery:
        for _ in range(_PRODUCERS):
            nursery.start_soon(produce)


async def _consume(
    url: str, pid: int, name: str, *, workers: int, items: int, put: Callable[[], Awaitable[None]] | None = None
) -> Figures:
    channels: list[_Counting] = []
    done = trio.Semaphore(0)

    async def work() -> None:
        async with open_channel([url], random=Random()) as channel:
            channels.append(counting := _Counting(channel, b""))
            client = Client(channel=counting, random=Random())
            while True:
                async with client.queue(name).work():
                    pass
                done.release()

    before = cpu_seconds(pid)
    async with trio.open_nursery() as nursery:
        for _ in range(workers):
            nursery.start_soon(work)
        for _ in range(items):
            if put is not None:
                await put()
            await done.acquire()
        seconds, transactions = cpu_seconds(pid) - before, sum(channel.transactions for channel in channels)
        nursery.cancel_scope.cancel()
    return {"transactions": transactions / items, "server_ms": seconds / items * 1e3}


async def _lock(pid: int, size: int, pattern: str, name: str, client: Client) -> Figures:
    for start in range(0, size, 100):
        await client.txn(success=[put_op(f"{name}/{pattern % n}", b"v" * 100) for n in range(start, start + 100)])
    before = cpu_seconds(pid)
    for _ in range(_LOCKS):
        async with client.lock(name):
            pass
    return {"server_ms": (cpu_seconds(pid) - before) / _LOCKS * 1e3}


def page(servers: dict[str, dict[str, Figures]]) -> str:
    rows = [
        (kind, name, f"{one['transactions']:.2f}" if "transactions" in one else "", f"{one['server_ms']:.1f}")
        for kind, scenarios in servers.items()
        for name, one in scenarios.items()
    ]
    columns = ("server", "recipe", "transactions", "server CPU ms")
    return f"{table(columns, rows)}\n\nPer queue item or lock acquisition. Idle workers get one item at a time."
