"""Runs one client library in its own process, and measures the CPU time of a scan or a watch.

`bench.clients` runs `python -m bench.readers CLIENT PORT PREFIX COUNT REVISION`. The process prints one line when it is
connected, and its CPU seconds after `COUNT` items. Revision 0 selects a scan; any other is the start of a watch.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import AsyncIterable, Callable, Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Any, NamedTuple

import trio

from trioetcd import client as core
from trioetcd.client import aio, blocking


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
    "Trio": lambda job: trio.run(read_async, core.connect, job),
    "asyncio": lambda job: asyncio.run(read_async(aio.connect, job)),
    "blocking": read_blocking,
    "aetcd": lambda job: asyncio.run(read_aetcd(job)),
}

if __name__ == "__main__":
    client, port, prefix, count, revision = sys.argv[1:]
    READERS[client](Job(int(port), prefix.encode(), int(count), int(revision)))
