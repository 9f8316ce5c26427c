"""Sends the dashboard's queries to a member in memory."""

from base64 import b64decode
from typing import Any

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
