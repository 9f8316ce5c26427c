"""A watch yields buffered events without a trip through the scheduler for each."""

from contextlib import ExitStack

import trio
from trio.testing import assert_checkpoints

from trioetcd.client import blocking, put_op
from trioetcd.client.blocks import SLICE_SECONDS
from trioetcd.client.bridge.thread import Hold
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.server import MemoryServer

PUTS = [put_op(f"k{number}", "") for number in range(4)]


async def test_buffered_events_can_be_cancelled_and_let_other_tasks_run(autojump_clock):
    async with MemoryCluster(1) as cluster, cluster.client.watch("k", prefix=True) as watch:
        await cluster.client.txn(success=PUTS)
        for key in (b"k0", b"k1", b"k2"):
            assert (await anext(watch)).kv.key == key
            with trio.CancelScope() as scope:
                scope.cancel()
                await anext(watch)
            assert scope.cancelled_caught
        autojump_clock.jump(2 * SLICE_SECONDS)
        with assert_checkpoints():
            assert (await anext(watch)).kv.key == b"k3"


def test_a_buffered_event_does_not_check_the_other_watches(monkeypatch):
    with MemoryServer() as server, blocking.connect(server.endpoints) as client, ExitStack() as stack:
        watch, *_ = [stack.enter_context(client.watch("k", prefix=True)) for _ in range(5)]
        client.txn(success=PUTS)
        next(watch)
        checked = []
        monkeypatch.setattr(Hold, "may_have_ended", lambda hold: checked.append(hold))  # noqa: PLW0108 # a method
        assert next(watch).kv.key == b"k1"
        assert len(checked) <= 1, "only the client's own block"
