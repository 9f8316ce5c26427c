"""Runs each line once with one client, and prints the process's CPU microseconds per item as JSON.

`python -m bench.libraries.calls CLIENT PORT PREFIX ITEMS REVISION` reads the keys that `readers.store` wrote at
`REVISION`. The other libraries have no mirror, so theirs is a dictionary from one range, which nothing updates.
"""

import asyncio
import json
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager
from functools import partial
from itertools import islice
from typing import Any, Final

import trio

from bench.readers import Job, take
from trioetcd import client as trio_api
from trioetcd.client import aio, blocking

KEY: Final = b"bench/key"
VALUE: Final = b"v" * 100
SINGLE: Final = ("put", "get", "lock")
"""These lines are repeated. The others read all keys in one call."""
_KEYS_PER_CALL: Final = 50
_ANY_SIZE: Final = {"grpc.max_receive_message_length": -1}

Figures = dict[str, float]


@contextmanager
def _timed(figures: Figures, line: str, job: Job) -> Iterator[range]:
    repeats = max(job.items // _KEYS_PER_CALL, 1) if line in SINGLE else 1
    started = time.process_time()  # of all threads
    yield range(repeats)
    figures[line] = (time.process_time() - started) / (repeats if line in SINGLE else job.items) * 1e6


def _run(job: Job, **lines: Callable[[], object]) -> Figures:
    figures: Figures = {}
    for line in SINGLE:
        lines[line]()
    for line, call in lines.items():
        with _timed(figures, line, job) as repeats:
            for _ in repeats:
                call()
    return figures


async def _run_async(job: Job, **lines: Callable[[], Awaitable[object]]) -> Figures:
    figures: Figures = {}
    for line in SINGLE:
        await lines[line]()
    for line, call in lines.items():
        with _timed(figures, line, job) as repeats:
            for _ in repeats:
                await call()
    return figures


def _enter(block: AbstractContextManager[Any]) -> None:
    with block:
        pass


async def _enter_async(block: AbstractAsyncContextManager[Any]) -> None:
    async with block:
        pass


def _take(items: Any, job: Job) -> None:
    assert sum(1 for _ in islice(items, job.items)) == job.items


async def ours_async(connect: Callable[..., Any], job: Job) -> Figures:
    async def read() -> None:
        _take((await client.get(job.prefix, prefix=True)).kvs, job)

    async def watch() -> None:
        async with client.watch(job.prefix, prefix=True, start_revision=job.revision) as events:
            await take(events, job.items)

    async def mirror() -> None:
        async with client.mirror(job.prefix, prefix=True) as loaded:
            assert len(loaded) == job.items

    async with connect(job.endpoints) as client:
        return await _run_async(
            job,
            put=partial(client.put, KEY, VALUE),
            get=partial(client.get, KEY),
            lock=lambda: _enter_async(client.lock("lock")),
            range=read,
            watch=watch,
            mirror=mirror,
        )


def ours_blocking(job: Job) -> Figures:
    def mirror() -> None:
        with client.mirror(job.prefix, prefix=True) as loaded:
            assert len(loaded) == job.items

    def watch() -> None:
        with client.watch(job.prefix, prefix=True, start_revision=job.revision) as events:
            _take(events, job)

    with blocking.connect(job.endpoints) as client:
        return _run(
            job,
            put=partial(client.put, KEY, VALUE),
            get=partial(client.get, KEY),
            lock=lambda: _enter(client.lock("lock")),
            range=lambda: _take(client.get(job.prefix, prefix=True).kvs, job),
            watch=watch,
            mirror=mirror,
        )


async def aetcd(job: Job) -> Figures:
    import aetcd as library  # noqa: PLC0415 # grpcio starts threads, which the other clients should not pay for

    async def read() -> None:
        _take(await client.get_prefix(job.prefix), job)

    async def watch() -> None:
        events = await client.watch_prefix(job.prefix, start_revision=job.revision)
        await take(events, job.items)
        await events.cancel()

    async def mirror() -> None:
        assert len({pair.key: pair.value for pair in await client.get_prefix(job.prefix)}) == job.items

    async with library.Client(host="127.0.0.1", port=job.port, options=_ANY_SIZE) as client:
        return await _run_async(
            job,
            put=partial(client.put, KEY, VALUE),
            get=partial(client.get, KEY),
            lock=lambda: _enter_async(client.lock(b"lock")),
            range=read,
            watch=watch,
            mirror=mirror,
        )


def etcd_sdk_python(job: Job) -> Figures:
    import pyetcd as library  # noqa: PLC0415 # as above

    def watch() -> None:
        events, cancel = client.watch_prefix(job.prefix, start_revision=job.revision)
        _take(events, job)
        cancel()

    def mirror() -> None:
        assert len({metadata.key: value for value, metadata in client.get_prefix(job.prefix)}) == job.items

    with library.client(host="127.0.0.1", port=job.port, grpc_options=[*_ANY_SIZE.items()]) as client:
        return _run(
            job,
            put=partial(client.put, KEY, VALUE),
            get=partial(client.get, KEY),
            lock=lambda: _enter(client.lock("lock")),
            range=lambda: _take(client.get_prefix(job.prefix), job),
            watch=watch,
            mirror=mirror,
        )


CLIENTS: Final[dict[str, tuple[str, Callable[[Job], Figures]]]] = {
    "Trio": ("trioetcd.client", lambda job: trio.run(ours_async, trio_api.connect, job)),
    "asyncio": ("trioetcd.client.aio", lambda job: asyncio.run(ours_async(aio.connect, job))),
    "blocking": ("trioetcd.client.blocking", ours_blocking),
    "aetcd": ("aetcd", lambda job: asyncio.run(aetcd(job))),
    "etcd-sdk-python": ("pyetcd", etcd_sdk_python),
}
"""The module that a program imports, and the function that runs the lines."""

if __name__ == "__main__":
    name, port, prefix, items, revision = sys.argv[1:]
    print(json.dumps(CLIENTS[name][1](Job(int(port), prefix.encode(), int(items), int(revision)))))
