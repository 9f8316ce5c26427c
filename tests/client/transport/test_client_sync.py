"""Following the member list never gives up TLS."""

from random import Random

import pytest

from trioetcd.api import messages as m
from trioetcd.client import FailedPrecondition
from trioetcd.client.client import open_channel


async def sync(channel, urls):
    async def list_members(*_):
        return m.MemberListResponse(members=[m.Member(name="m", clientURLs=urls)])

    channel.call = list_members
    await channel.sync_endpoints()
    return [endpoint.url for endpoint in channel.endpoints]


@pytest.mark.parametrize("given", ["https://a:1", "unixs://a"])
async def test_a_client_with_only_tls_endpoints_adopts_no_other(given):
    async with open_channel([given], random=Random(0)) as channel:
        with pytest.raises(FailedPrecondition, match="none with TLS: http://b:1"):
            await sync(channel, ["http://b:1"])
        assert [endpoint.url for endpoint in channel.endpoints] == [given]
        assert await sync(channel, ["http://b:1", "unix://b", "https://b:2"]) == ["https://b:2"]


async def test_a_client_that_was_given_a_plaintext_endpoint_follows_the_members_both_ways():
    async with open_channel(["https://a:1", "http://a:2"], random=Random(0)) as channel:
        for url in ("https://b:1", "http://b:2"):
            assert await sync(channel, [url]) == [url]


async def test_an_advertised_url_that_cannot_be_dialed_is_skipped():
    async with open_channel(["http://a:1"], random=Random(0)) as channel:
        assert await sync(channel, ["http://b:0"]) == ["http://a:1"]
        assert await sync(channel, ["http://b:237900", "http://b:2"]) == ["http://b:2"]
