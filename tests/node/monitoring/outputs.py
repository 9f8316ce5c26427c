"""Reads a member's metrics and its log."""

import json
from pathlib import Path

from trioetcd.config import LogConfig
from trioetcd.log import Logger, make_logger, open_sink
from trioetcd.net.http11 import ClientConnection
from trioetcd.testing.cluster import MemoryCluster


async def page(cluster: MemoryCluster, path: str, *, number: int = 0) -> str:
    stream = await cluster.network.host("client").dial(cluster.members[number].client_url)
    connection = ClientConnection(stream, host="member")
    response = await connection.request("GET", path)
    await connection.aclose()
    return response.body.decode()


class Log:
    """A log file that is read back as events."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.logger: Logger = make_logger(LogConfig(format="json"), sink=open_sink([str(path)]))

    def take(self, message: str) -> list[dict[str, object]]:
        events = [json.loads(line) for line in self.path.read_text().splitlines()]
        self.path.write_text("")
        return [event for event in events if event["msg"] == message]
