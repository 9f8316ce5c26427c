"""What each block promises at entry and at exit, in all three clients."""

import pytest

from tests.client.flavors import for_each_client
from trioetcd.client import put_op
from trioetcd.testing.server import MemoryServer

# How to open each stream, and how to get its iterator.
STREAMS = {
    "watch": (lambda client: client.watch("k/", prefix=True), lambda watch: watch),
    "revisions": (lambda client: client.watch("k/", prefix=True), lambda watch: watch.revisions()),
    "changes": (lambda client: client.mirror("k/", prefix=True), lambda mirror: mirror.changes()),
    "observe": (lambda client: client.election("k").observe(), lambda leaders: leaders),
}
WAITS = {
    "next_response": lambda client: client.watch("k"),
    "wait_changed": lambda client: client.mirror("k"),
}


@pytest.fixture
def etcd():
    with MemoryServer() as server:
        yield server


@pytest.mark.parametrize("stream", STREAMS)
@for_each_client
async def test_closing_a_stream_ends_iteration_for_concurrent_readers(flavor, etcd, stream):
    block, iterate = STREAMS[stream]

    async def read():
        async for _ in items:
            pass

    async with flavor.connect(etcd.endpoints) as client, flavor.group() as start, block(client) as value:
        items = iterate(value)
        await start(read, read)


@pytest.mark.parametrize("method", WAITS)
@for_each_client
async def test_closing_a_watch_or_mirror_raises_a_runtime_error_in_a_blocked_reader(flavor, etcd, method):
    async def wait():
        with pytest.raises(RuntimeError, match="is closed"):
            await getattr(value, method)()

    async with flavor.connect(etcd.endpoints) as client, flavor.group() as start, WAITS[method](client) as value:
        await start(wait)


@pytest.mark.parametrize("stream", STREAMS)
@for_each_client
async def test_a_closed_stream_does_not_reopen(flavor, etcd, stream):
    block, iterate = STREAMS[stream]
    async with flavor.connect(etcd.endpoints) as client:
        async with block(client) as value:
            items = iterate(value)
        async with client.election("k").campaign():
            assert await anext(items, "ended") == "ended"


@pytest.mark.parametrize("stream", STREAMS)
@for_each_client
async def test_iteration_ends_cleanly_if_both_stream_and_client_are_closed(flavor, etcd, stream):
    block, iterate = STREAMS[stream]
    async with flavor.connect(etcd.endpoints) as client, block(client) as value:
        items = iterate(value)
    assert await anext(items, "ended") == "ended"


@for_each_client
async def test_a_closed_watch_discards_its_buffered_events(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client:
        async with client.watch("k", prefix=True) as watch:
            await client.txn(success=[put_op("k1", ""), put_op("k2", "")])
            assert (await anext(watch)).key == b"k1"
        assert await anext(watch, "ended") == "ended"


@for_each_client
async def test_an_election_observer_reports_leaders_elected_before_iteration_starts(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client, client.election("e").observe() as leaders:
        async with client.election("e").campaign("first"):
            pass
        async with client.election("e").campaign("second"):
            assert (await anext(leaders)).value == b"first"


@for_each_client
async def test_reading_a_closed_snapshot_stream_raises_instead_of_signaling_eof(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client:
        async with client.snapshot() as chunks:
            pass
        with pytest.raises(RuntimeError, match="this snapshot is closed"):
            await anext(chunks)


@for_each_client
async def test_a_closed_service_registration_rejects_updates(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client:
        async with client.register("k", "1") as registration:
            pass
        with pytest.raises(RuntimeError, match="this registration is closed"):
            registration.update("2")
        assert await client.get_value("k") is None
