"""Sends v2 requests to a simulated member."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import trio

from trioetcd.net.http11 import ClientConnection
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

FORM = ((b"Content-Type", b"application/x-www-form-urlencoded"),)


@asynccontextmanager
async def connected(cluster: MemoryCluster, member: MemoryMember) -> AsyncIterator[ClientConnection]:
    stream = await cluster.network.host("client").dial(member.client_url)
    try:
        yield ClientConnection(stream, host=member.name)
    finally:
        await trio.aclose_forcefully(stream)


async def ask(cluster: MemoryCluster, member: MemoryMember, method: str, path: str, form: str = "") -> Any:
    async with connected(cluster, member) as connection:
        response = await connection.request(method, f"/v2/{path}", FORM, form.encode())
        return json.loads(response.body) if response.body else None
