"""Runs one client library in its own process, and measures the CPU time of a scan, a watch or a recipe.

`bench.clients` runs `python -m bench.readers CLIENT PORT PREFIX COUNT REVISION`. The process prints one line when it is
connected, and its CPU seconds after `COUNT` items. Revision 0 selects a scan; any other is the start of a watch.
"""

import asyncio
import subprocess
import sys
import time
from collections.abc import AsyncIterable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

import trio

from bench.measure import BenchError
from trioetcd import client as trio_api
from trioetcd.client import aio, blocking

CALLERS = 64
CLIENTS = ("Trio", "asyncio", "blocking")


class Job(NamedTuple):
    port: int
    prefix: bytes
    items: int
    revision: int

    @property
    def endpoints(self) -> list[str]:
        return [f"http://127.0.0.1:{self.port}"]


@contextmanager
def measured() -> Iterator[None]:
    print("connected", flush=True)
    started = time.process_time()  # of all threads
    yield
    print(time.process_time() - started, flush=True)


async def take(items: AsyncIterable[object], count: int) -> None:
    async for _ in items:
        if (count := count - 1) == 0:
            return
    raise AssertionError(f"{count} items are missing")


async def read_async(connect: Callable[..., Any], job: Job) -> None:
    async with connect(job.endpoints) as client:
        await client.get(job.prefix)
        with measured():
            if job.revision:
                async with client.watch(job.prefix, prefix=True, start_revision=job.revision) as watch:
                    await take(watch, job.items)
            else:
                await take(client.scan(job.prefix, prefix=True), job.items)


def read_blocking(job: Job) -> None:
    with blocking.connect(job.endpoints) as client:
        client.get(job.prefix)
        with measured():
            if job.revision:
                with client.watch(job.prefix, prefix=True, start_revision=job.revision) as watch:
                    assert sum(1 for _ in islice(watch, job.items)) == job.items
            else:
                assert sum(1 for _ in client.scan(job.prefix, prefix=True)) == job.items


async def read_aetcd(job: Job) -> None:
    import aetcd  # noqa: PLC0415 # grpcio starts threads, which the other clients should not pay for

    options = {"grpc.max_receive_message_length": -1}  # it reads a range in one response
    async with aetcd.Client(host="127.0.0.1", port=job.port, options=options) as client:
        await client.get(job.prefix)
        with measured():
            if job.revision:
                await take(await client.watch_prefix(job.prefix, start_revision=job.revision), job.items)
            else:
                assert sum(1 for _ in await client.get_prefix(job.prefix)) == job.items


READERS: dict[str, Callable[[Job], None]] = {
    "Trio": lambda job: trio.run(read_async, trio_api.connect, job),
    "asyncio": lambda job: asyncio.run(read_async(aio.connect, job)),
    "blocking": read_blocking,
    "aetcd": lambda job: asyncio.run(read_aetcd(job)),
}


def lock(client: blocking.Client, name: bytes) -> None:
    with client.lock(name):
        pass


def queue_get(client: blocking.Client, name: bytes) -> None:
    client.queue(name).put("item")
    client.queue(name).get()


def queue_work(client: blocking.Client, name: bytes) -> None:
    client.queue(name).put("item")
    with client.queue(name).work():
        pass


RECIPES = {"lock": lock, "queue.get": queue_get, "queue.work": queue_work}


def repeat(recipe: Callable[[blocking.Client, bytes], None], job: Job) -> None:
    with blocking.connect(job.endpoints) as client:
        recipe(client, job.prefix)
        with measured():
            for _ in range(job.items):
                recipe(client, job.prefix)


# -- in the benchmark's process


def run(name: str, job: Job, *, is_live: bool = False, python: Sequence[str] = (sys.executable, "-m")) -> float:
    """Return the CPU seconds of a reader or a recipe. `python` is the command that runs a module."""
    arguments = (name, job.port, job.prefix.decode(), job.items, job.revision)
    command = [*python, "bench.readers", *map(str, arguments)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as reader:
        assert reader.stdout is not None
        try:
            if reader.stdout.readline() and is_live:
                trio.run(_put_concurrently, job)
            if reader.wait(timeout=120):
                raise BenchError(f"the client {name} failed")
        finally:
            reader.kill()
        return float(reader.stdout.read())


async def next_revision(job: Job) -> int:
    async with trio_api.connect(job.endpoints) as client:
        header = (await client.get(job.prefix)).header
    assert header is not None
    return header.revision + 1


async def store(job: Job) -> int:
    """Write the keys in transactions of 100, and return the revision of the first."""
    revision = await next_revision(job)
    puts = [trio_api.put_op(job.prefix + b"%08d" % number, b"v" * 100) for number in range(job.items)]
    async with trio_api.connect(job.endpoints) as client:
        for start in range(0, len(puts), 100):
            await client.txn(success=puts[start : start + 100])
    return revision


async def _put_concurrently(job: Job) -> None:
    numbers = iter(range(job.items))

    async def put(client: trio_api.Client) -> None:
        for number in numbers:
            await client.put(job.prefix + b"%08d" % number, b"v" * 100)

    async with trio_api.connect(job.endpoints) as client, trio.open_nursery() as nursery:
        for _ in range(CALLERS):
            nursery.start_soon(put, client)


if __name__ == "__main__":
    client, port, prefix, count, revision = sys.argv[1:]
    (READERS.get(client) or partial(repeat, RECIPES[client]))(
        Job(int(port), prefix.encode(), int(count), int(revision))
    )
