"""A member starts serving clients after publishing its attributes."""

from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random

import pytest
import trio
from trio.testing import MockClock

from trioetcd.api import messages as m
from trioetcd.config import StartRefused
from trioetcd.config.auth import JwtTokens
from trioetcd.net.http11 import ClientConnection
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember, open_client


async def ask(cluster: MemoryCluster, member: MemoryMember, path: str) -> tuple[int, bytes]:
    """Send a GET request and wait indefinitely for the response."""
    stream = await cluster.network.host("client").dial(member.client_url)
    connection = ClientConnection(stream, host=member.name)
    response = await connection.request("GET", path, [], b"")
    await connection.aclose()
    return response.status, response.body


@pytest.mark.parametrize("size", [1, 3])
async def test_the_first_responses_after_startup_show_a_healthy_cluster(autojump_clock: MockClock, size: int) -> None:
    async with MemoryCluster(size, start=False) as cluster:
        await cluster.start_all()
        for member in cluster.members:
            status, body = await ask(cluster, member, "/health")
            assert (status, b'"health":"true"' in body) == (200, True)
            assert b"not_decided" not in (await ask(cluster, member, "/version"))[1]
            members = (await member.client.call(m.MemberListRequest(linearizable=False))).members
            assert [one.clientURLs for one in members if member.id == one.ID] == [[member.client_url]]


async def test_a_new_member_serves_clients_only_once_it_has_a_quorum(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, start=False) as cluster:
        first, second, _ = cluster.members
        await first.start()
        with trio.move_on_after(60) as waiting:
            await ask(cluster, first, "/version")
        assert waiting.cancelled_caught
        await second.start()
        assert (await ask(cluster, first, "/health"))[0] == 200


async def test_a_member_restarted_without_a_quorum_serves_serializable_reads(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        await cluster.client.put("key", "value")
        await cluster.client.put("other", "value")  # records in the WAL that the first put is committed
        await cluster.wait_converged()
        for member in cluster.members:
            await member.kill()
        member = cluster.members[0]
        await member.start()
        began = trio.current_time()
        async with open_client(cluster.network, [member.client_url], Random(0), dial_seconds=5) as client:
            assert (await client.get("key", serializable=True)).kvs[0].value == b"value"
        assert 2 < trio.current_time() - began < 4
        assert (await ask(cluster, member, "/health"))[0] == 503


async def test_a_member_waiting_for_peers_stops_promptly(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, start=False) as cluster:
        member = cluster.members[0]
        for end in (member.stop, member.cancel):
            await member.start()
            began = trio.current_time()
            await end()
            assert trio.current_time() - began < 1, "the member must stop within a second"


async def test_a_failed_start_creates_no_data_directory(autojump_clock: MockClock) -> None:
    """Otherwise the next start would find existing data and ignore the corrected flags."""

    async def refused(cluster: MemoryCluster, error: type[Exception], start: Callable[[], Awaitable[None]]) -> None:
        with pytest.raises(error):
            await start()
        assert not cluster.members[0].filesystem.exists(Path("/data"))

    async with MemoryCluster(1, start=False) as cluster:
        (member,) = cluster.members
        for url in (member.client_url, str(member.config.listen_peer_urls[0])):
            async with cluster.network.host("other").listen(url):
                await refused(cluster, OSError, member.start)
    keys = JwtTokens("RS256", Path("/nowhere/key"), None, 60)
    async with MemoryCluster(1, start=False, auth_token=keys) as cluster:
        await refused(cluster, StartRefused, cluster.members[0].start)
