"""Sends the dashboard's queries to a member in memory, and creates locks and queues for them."""

from base64 import b64decode
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any
from unittest.mock import patch

from trioetcd.api import messages as m
from trioetcd.client import Client
from trioetcd.client.recipes.layouts import Mode, lock_key
from trioetcd.net.http11 import ClientConnection
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.util import json_text


async def ask(cluster: MemoryCluster, name: str, token: str = "", **query: object) -> Any:
    """Return the first member's response, or the message of its error."""
    stream = await cluster.network.host("browser").dial(cluster.members[0].client_url)
    connection, headers = ClientConnection(stream, host="member"), [(b"Authorization", token.encode())] if token else []
    response = await connection.request("POST", f"/ui/{name}", headers, json_text.dumps(query))
    await connection.aclose()
    reply = json_text.loads(response.body)
    return reply if response.status == 200 else reply["message"]


def text(field: str) -> str:
    return b64decode(field).decode()


async def contend(client: Client, name: str, *values: bytes, mode: Mode = "") -> list[bytes]:
    """Line up a contender for each value, and return their keys. The later ones sort first."""
    keys = []
    for value in values:
        lease = 0x694D7F0000FFFFFF - 0x1357 * (await client.get("any")).header.revision
        await client.call(m.LeaseGrantRequest(ID=lease, TTL=3600))
        keys.append(lock_key(name.encode(), lease, mode))
        await client.put(keys[-1], value, lease=lease)
    return keys


@asynccontextmanager
async def busy_shop(client: Client) -> AsyncIterator[None]:
    """Fill `shop/` with locks and queues. Two items stay claimed during the block."""
    await contend(client, "shop/deploy", b"ci-2 pid 4117", b"ci-1 pid 990")
    await contend(client, "shop/exports", *(b"worker-%d pid 7 (limit 2)" % number for number in range(1, 5)))
    await contend(client, "shop/scheduler", b"10.0.3.7:8080")
    for number in range(7):
        await client.queue("shop/mail").put(f"order {number}")
    await client.queue("shop/mail").put("reminder", delay=900)
    await client.queue("shop/mail-failed").put("order 0")
    async with AsyncExitStack() as stack:
        with patch("socket.gethostname", return_value="worker-3"):
            for _ in range(2):
                await stack.enter_async_context(client.queue("shop/mail").claim(ttl=600))
        yield
