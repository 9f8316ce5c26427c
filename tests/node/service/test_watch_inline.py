"""Watch messages sent inline keep their order with those sent by the stream's task."""

from random import Random
from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from trioetcd.api import messages as m
from trioetcd.node.calls import CallContext
from trioetcd.node.methods import WatchMessage
from trioetcd.testing.cluster import MemoryCluster


@pytest.mark.parametrize("seed", range(3))
async def test_events_stay_in_order_when_the_nonblocking_fast_path_and_the_stream_task_both_send(
    autojump_clock: MockClock, seed: int
) -> None:
    random = Random(f"{seed} inline watch")
    told: list[int] = []
    ways = {"inline": 0, "task": 0}

    def take(message: WatchMessage, way: str) -> None:
        ways[way] += 1
        told.extend(event.mod_revision for event in message.delivery.events)

    def send_nowait(message: WatchMessage) -> bool:
        if random.random() < 0.3:
            return False
        take(message, "inline")
        return True

    async with MemoryCluster(1) as cluster, trio.open_nursery() as nursery:
        (member,) = cluster.members
        async with member.services.watch.open(CallContext()) as session:

            async def receive() -> None:
                while True:
                    take(await session.receive(SimpleNamespace(send_nowait=send_nowait)), "task")
                    await trio.sleep(random.choice([0, 0, 0.01]))

            nursery.start_soon(receive)
            session.handle(m.WatchRequest(create_request=m.WatchCreateRequest(key=b"k")))
            for number in range(100):
                await cluster.client.put("k", f"{number}")
                await trio.sleep(random.choice([0, 0.02]))
            await trio.sleep(1)
            await wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
    assert told == list(range(told[0], told[0] + 100))
    assert min(ways.values()) > 5, ways
