"""A client's calls wait for a fixed amount of work, however many replaying watchers another client has."""

import pytest
import trio

from tests.growth.world import FEW, KEY, World, open_world
from tests.harness.work import counting
from trioetcd.api import messages as m

REVISIONS = 200
WORK_MAX = 3_000_000
"""In bytecodes. The flood's replays take about six million."""


async def _put(world: World, _: int) -> None:
    await world.call("Put", m.PutRequest(b"/app/other"), "app")


async def _watch(world: World, revision: int) -> None:
    stream = world.open("Watch", "app")
    stream.send(m.WatchRequest(m.WatchCreateRequest(*FEW, revision)))
    assert (await stream.receive(m.WatchResponse)).created
    assert len((await stream.receive(m.WatchResponse)).events) == REVISIONS
    stream.send(m.WatchRequest(cancel_request=m.WatchCancelRequest(0)))


@pytest.mark.parametrize("call", [_put, _watch])
async def test_a_light_client_does_not_wait_for_the_replays_of_a_heavy_one(autojump_clock, call) -> None:
    async with open_world(auth=True) as world:
        first = world.machine.store.revision + 1
        await world.call_all("Put", [m.PutRequest(KEY)] * REVISIONS)
        channel = await world.connect()
        streams = [world.open("Watch", channel=channel) for _ in range(100)]
        await trio.sleep(1)
        for stream in streams * 4:
            stream.send(m.WatchRequest(m.WatchCreateRequest(KEY, start_revision=first)))
        waits = []
        while world.machine.watch_hub.events_sent < 4 * len(streams) * REVISIONS:
            with counting() as work:
                await call(world, first)
            waits.append(work.total)
        assert max(waits) < WORK_MAX
