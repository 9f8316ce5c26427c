"""With `--listen-client-http-urls`, JSON is served on its own port and not on the gRPC port."""

from random import Random

import pytest
from trio.testing import MockClock

from trioetcd.client import ProtocolError
from trioetcd.config import parse_url
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import open_client


async def test_setting_listen_client_http_urls_restricts_the_json_gateway_to_those_urls(
    autojump_clock: MockClock,
) -> None:
    url = "http://10.0.0.1:2400"
    async with (
        MemoryCluster(1, listen_client_http_urls=(parse_url(url),)) as cluster,
        open_client(cluster.network, [url], Random(0), transport="json") as client,
        open_client(cluster.network, [cluster.members[0].client_url], Random(0), transport="json") as refused,
    ):
        await client.put("a", "1")
        assert (await client.get("a")).count == 1
        with pytest.raises(ProtocolError, match=r"HTTP 404.*client URL"):
            await refused.get("a")
