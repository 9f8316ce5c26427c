"""etcd's gRPC proxy merges a new watch into one that a compaction has ended, where it receives nothing."""

import pytest
import trio

from tests.harness.proxies import proxy_for
from tests.harness.servers import command_of, lone_member, running
from tests.tools.standby.rig import simulated_runtime
from trioetcd.client import Compacted, connect
from trioetcd.tools.standby.source import Source

pytestmark = pytest.mark.process


@pytest.fixture
async def client(tmp_path):
    """A client of the proxy, for a store that is compacted at revision 4. An open watch keeps its stream alive."""
    server = lone_member("trioetcd", tmp_path)
    with running(server), running(proxy := proxy_for(server, command_of("newest-etcd"), "proxy")):
        async with connect(proxy.client_url, transport="grpc") as client, client.watch("other"):
            for _ in range(5):
                await client.put("k")
            await client.compact(4)
            yield client


async def test_a_watch_that_replaces_a_compacted_one_gets_events(client):
    with pytest.raises(Compacted):
        async with client.watch("k", start_revision=1) as watch:
            await anext(watch)
    async with client.watch("k", start_revision=7) as watch:
        await client.put("k", "new")
        with trio.fail_after(20):
            assert (await anext(watch)).kv.value == b"new"


async def test_concurrent_searches_find_the_compact_revision(client):
    source, found = Source(client, simulated_runtime()), []

    async def search():
        found.append(await source.compact_revision(0))

    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            for _ in range(8):
                nursery.start_soon(search)
    assert found == [4] * 8
