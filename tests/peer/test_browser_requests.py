"""A web page can make a browser send a POST without custom headers to any address, including a peer URL."""

import msgspec
import pytest
import trio
from msgspec.structs import replace

from tests.harness.mistakes import try_start
from trioetcd.node.identity.statement import Statement
from trioetcd.peer.calls.requests import send
from trioetcd.peer.identity.meetings import MEETING_PATH, Visit
from trioetcd.peer.identity.statements import STATEMENT_PATH, decode
from trioetcd.storage.identity.lineage import Lineage
from trioetcd.testing.cluster import MemoryCluster


@pytest.mark.parametrize("origin", [b"https://pages.example", b"null", None])
async def test_only_a_statement_that_is_not_from_a_web_page_can_stop_a_member(autojump_clock, origin):
    async with MemoryCluster(1, start=False) as cluster:
        [member] = cluster.members
        await try_start(member)
        dialer, url = cluster.network.host("laptop"), str(member.config.initial_advertise_peer_urls[0])
        found = await send(dialer, "GET", url, STATEMENT_PATH, (), b"", connect_seconds=1)
        own, process = decode(found.body, Statement), int(found.headers[b"x-process"], 16)
        forged = replace(own, member_id=1, lineage=Lineage(directories={own.member_id: own.directory_id ^ 1}))
        headers = [(b"Content-Type", b"text/plain"), *([] if origin is None else [(b"Origin", origin)])]
        visit = msgspec.msgpack.encode(Visit(dialed_url=url, peer_urls=(url,), process=process, statement=forged))
        response = await send(dialer, "POST", url, MEETING_PATH, headers, visit, connect_seconds=1)
        await trio.sleep(10)
        assert (response.status, member.is_down) == ((200, True) if origin is None else (403, False))
