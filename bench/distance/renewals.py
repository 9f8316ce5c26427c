"""Prints how long renewals wait beside a transfer: `renewals.py URL puts|gets TASKS REPEATS VALUE_BYTES`.

It imports only the client library, so that `PYTHONPATH` can select an earlier version of that. For an https URL, the
variables CACERT, CERT and KEY name the files.
"""

import json
import os
import sys
from functools import partial

import trio

from trioetcd.client import Client, Tls, connect

_PROBE_SECONDS = 0.25
_TTL = 3600


async def main(url: str, load: str, tasks: int, repeats: int, value_bytes: int) -> dict[str, float]:
    """Return the longest wait on the busy client and on a separate one, and the transfer's rate."""
    files = {name: os.environ.get(key) for name, key in (("ca", "CACERT"), ("cert", "CERT"), ("key", "KEY"))}
    tls = Tls(**files, server_name="localhost") if url.startswith("https") else None
    open_client = partial(connect, url, transport="grpc", tls=tls, retry_seconds=0, dial_seconds=30)
    value, done = os.urandom(value_bytes), trio.Event()
    waits: dict[str, list[float]] = {"renewal": [], "separate_renewal": []}

    async def transfer() -> None:
        for _ in range(repeats):
            if load == "puts":
                await busy.put("large", value)
            elif await busy.get_value("large") != value:
                raise ValueError("a get returned the wrong value")

    async def renew(client: Client, name: str) -> None:
        began = trio.current_time()
        if (await client.lease_keep_alive(lease)).TTL != _TTL:
            raise ValueError("the lease was not renewed")
        waits[name].append(trio.current_time() - began)

    async def start_renewals() -> None:
        while not done.is_set():
            await trio.sleep(_PROBE_SECONDS)
            probes.start_soon(renew, busy, "renewal")
            probes.start_soon(renew, separate, "separate_renewal")

    async with open_client() as busy, open_client() as separate, trio.open_nursery() as probes:
        lease = (await separate.lease_grant(_TTL)).ID
        await busy.put("large", value)
        probes.start_soon(start_renewals)
        began = trio.current_time()
        async with trio.open_nursery() as transfers:
            for _ in range(tasks):
                transfers.start_soon(transfer)
        seconds = trio.current_time() - began
        done.set()
    return {name: max(one) for name, one in waits.items()} | {"mbit": tasks * repeats * value_bytes * 8e-6 / seconds}


if __name__ == "__main__":
    print(json.dumps(trio.run(main, sys.argv[1], sys.argv[2], *map(int, sys.argv[3:]))))
