"""Runs one transfer and prints its times: `transfer.py URL upload|download PREFIX VALUES alone|probed`.

It imports only the client library, so that `PYTHONPATH` can select an earlier version of that.
"""
# ruff: noqa: T201

import json
import os
import sys
from collections.abc import Awaitable, Callable
from functools import partial

import trio

from trioetcd.client import Client, connect

VALUE_BYTES = 100_000
_PROBE_SECONDS = 0.1


async def upload(client: Client, prefix: str, count: int) -> None:
    async with trio.open_nursery() as nursery:
        for number in range(count):
            nursery.start_soon(client.put, f"{prefix}{number}", os.urandom(VALUE_BYTES))


async def download(client: Client, prefix: str, count: int) -> None:
    response = await client.get(prefix, prefix=True, limit=count)
    if (size := sum(len(kv.value) for kv in response.kvs)) != count * VALUE_BYTES:
        raise ValueError(f"expected {count * VALUE_BYTES} bytes, received {size}")


async def waits_beside(transfer: Callable[[], Awaitable[None]], client: Client) -> dict[str, list[float]]:
    """Return the latencies of small requests during a transfer.

    A get opens a new stream, while a watch is created on a stream that is already open and older than the transfer.
    """
    waits: dict[str, list[float]] = {"get": [], "watch": []}
    done = trio.Event()

    async def get() -> None:
        began = trio.current_time()
        await client.get("small")
        waits["get"].append(trio.current_time() - began)

    async def start_gets() -> None:
        while not done.is_set():
            await trio.sleep(_PROBE_SECONDS)
            nursery.start_soon(get)

    async def create_watches() -> None:
        while not done.is_set():
            await trio.sleep(_PROBE_SECONDS)
            began = trio.current_time()
            async with client.watch("small"):
                waits["watch"].append(trio.current_time() - began)

    async with client.watch("other"), trio.open_nursery() as nursery:
        nursery.start_soon(start_gets)
        nursery.start_soon(create_watches)
        await transfer()
        done.set()
    return waits


async def main(url: str, direction: str, prefix: str, count: str, mode: str) -> object:
    async with connect(url, transport="grpc", retry_seconds=0) as client:
        await client.get("small")
        transfer = partial({"upload": upload, "download": download}[direction], client, prefix, int(count))
        if mode == "probed":
            return await waits_beside(transfer, client)
        began = trio.current_time()
        await transfer()
        return trio.current_time() - began


if __name__ == "__main__":
    print(json.dumps(trio.run(main, *sys.argv[1:])))
