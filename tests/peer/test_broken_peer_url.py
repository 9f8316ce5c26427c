"""A member with several peer URLs, of which the first accepts connections but does not lead to it."""

from contextlib import suppress

import pytest
import trio

from trioetcd.api import messages as m
from trioetcd.testing.cluster import MemoryCluster


async def hang_up(stream) -> None:
    await stream.aclose()


async def stay_silent(stream) -> None:
    await trio.sleep_forever()


async def respond_with_404(stream) -> None:
    with suppress(trio.BrokenResourceError):
        await stream.receive_some()
        await stream.send_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n")
    await stream.aclose()


@pytest.mark.parametrize("serve", [hang_up, stay_silent, respond_with_404])
async def test_peers_move_on_to_the_next_url(autojump_clock, nursery, serve) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        broken = "http://10.0.9.9:2380"
        listener = cluster.network.host("10.0.9.9").listen(broken)
        nursery.start_soon(trio.serve_listeners, serve, [listener])
        await leader.client.call(
            m.MemberUpdateRequest(ID=leader.id, peerURLs=[broken, str(leader.config.listen_peer_urls[0])])
        )
        lease = await leader.client.call(m.LeaseGrantRequest(TTL=600))
        follower = cluster.others(leader)[0]
        await follower.stop()
        await follower.start()
        await trio.sleep(30)
        assert leader.parts.leadership.is_leader
        assert (await follower.client.call(m.LeaseTimeToLiveRequest(ID=lease.ID))).TTL > 0  # asks the leader
        assert follower.parts.reconfig_check.is_connected(leader.id)
