"""Two replicas of the service, and a caller that finds them in etcd."""

import asyncio
import logging
import time
from contextlib import suppress
from functools import partial
from itertools import count

import httpx2

from trioetcd.client import EtcdError
from trioetcd.client.aio import connect

log = logging.getLogger("caller")


async def deploy(etcd, main):
    """Return how many calls succeeded, and the replicas that refused one although they were running and listed."""
    served, refused, has_responded = [], [], set()

    async def replica(name):
        has_responded.discard(name)
        await main()

    async def call(http, pair, item, began):
        name = pair.key.decode().rpartition("/")[2]
        try:
            response = await http.get(f"{pair.value.decode()}/quotes/{item}")
        except httpx2.ConnectError:
            if replicas[name].is_running and name in has_responded and time.monotonic() - began < 1:
                log.warning("%s is listed, but refused the connection", name)
                refused.append(name)
        except httpx2.TransportError as error:
            log.debug("the call to %s failed: %r", name, error)
        else:
            assert response.json() == {"price": 3 * item}
            has_responded.add(name)
            served.append(item)

    async def caller():
        async with (
            connect("etcd.internal:2379", timeout=1) as client,
            httpx2.AsyncClient(timeout=1, trust_env=False, verify=False) as http,
        ):
            for item in count():
                with suppress(EtcdError):
                    began, listed = time.monotonic(), await client.get("services/quotes/", prefix=True)
                    await asyncio.gather(*(call(http, pair, item, began) for pair in listed.kvs))
                await asyncio.sleep(0.2)

    replicas = {name: etcd.spawn(partial(replica, name), name) for name in ("web-1", "web-2")}
    etcd.spawn(caller, "caller")
    async with etcd.random_faults():
        await asyncio.sleep(30)
    return len(served), refused
