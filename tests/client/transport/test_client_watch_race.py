"""A watch that starts just as its gRPC connection breaks."""

import pytest
import trio

from trioetcd.api import messages as m
from trioetcd.client.transport import BROKEN, Untouched
from trioetcd.client.transport.grpc_transport import GrpcConnection
from trioetcd.client.transport.methods import METHODS
from trioetcd.testing.cluster import MemoryCluster


@pytest.mark.parametrize("turns", range(7))
async def test_a_watch_started_during_a_connection_reset_fails_with_a_retryable_error(autojump_clock, turns):
    request = m.WatchRequest(create_request=m.WatchCreateRequest(key=b"key"))
    async with MemoryCluster(1) as cluster, trio.open_nursery() as nursery:
        stream = await cluster.network.dial("client", cluster.members[0].client_url)
        connection = GrpcConnection(stream, scheme="http", authority="localhost")
        await nursery.start(connection.run)
        await trio.sleep(0.1)
        stream.reset()
        for _ in range(turns):
            await trio.lowlevel.checkpoint()
        with pytest.raises((Untouched, *BROKEN)), trio.fail_after(5):
            async with connection.stream(METHODS[m.WatchRequest], request, None) as messages:
                await messages.receive()
