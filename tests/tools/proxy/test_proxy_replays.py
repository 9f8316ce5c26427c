"""A replay's older headers affect no other watcher of the proxy."""

from contextlib import asynccontextmanager
from random import Random
from types import SimpleNamespace

import trio
from trio.testing import wait_all_tasks_blocked

from tests.tools.proxy.rig import cancel, create, drain
from trioetcd.api import messages as m
from trioetcd.node.calls import ANYONE
from trioetcd.tools.proxy.watches import Watches


async def test_a_current_watcher_shares_a_broadcast_only_after_its_replay(autojump_clock, nursery):
    responses, received = trio.open_memory_channel(1)

    @asynccontextmanager
    async def open_watch(*_):
        yield SimpleNamespace(send=lambda _: None, receive=received.receive, last_size=1, has_buffered=False)

    async def respond(watch_id, revision, *events):
        await wait_all_tasks_blocked()
        events = [m.Event(kv=m.KeyValue(b"a", 2, one)) for one in events]
        await responses.send(m.WatchResponse(m.ResponseHeader(revision=revision), watch_id, not events, events=events))
        await wait_all_tasks_blocked()

    member = SimpleNamespace(urls=["m"], random=Random(0), namespace=None, open_watch=open_watch, observe=id)
    watches = Watches(upstream=member, nursery=nursery, fragment_bytes_max=1 << 20)
    async with watches.open(ANYONE) as late, watches.open(ANYONE) as current:
        late.handle(create(start_revision=1))
        await respond(0, 5000)
        await respond(0, 1000, 2)
        for watch_id in (1, 2):
            current.handle(create())
            await respond(watch_id, 5000)
        assert watches.broadcasts == 2
        await respond(0, 2000, 1500)
        current.handle(cancel(1))
        assert [one.header.revision for one in await drain(current)] == [5000] * 3
        await respond(0, 5001, 4000, 5001)
        assert watches.broadcasts == 1
