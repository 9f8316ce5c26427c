"""Cancellation at any point loses nothing: every operation of the Trio client, at each of its checkpoints in turn."""

import itertools
from contextvars import ContextVar

import pytest
import trio

from tests.client.operation_cases import OPERATIONS, waiting_operations
from trioetcd.testing.simulation import simulate
from trioetcd.testing.virtual import VirtualEtcd

IS_CLIENT = ContextVar("is_client", default=False)
STALL_SECONDS = 3.0
"""Longer than a cancelled caller waits for a response."""
WITH_CLEANUP = ["Queue.get", "Queue.work", "NamedLock.acquire", "NamedLock.release", "Client.register"]


class Countdown(trio.abc.Instrument):
    """Calls `fire` just before one step of the client's tasks, which include those that work for the caller."""

    def __init__(self, steps, fire):
        self.steps, self._fire = steps, fire

    def before_task_step(self, task):
        if task.context.get(IS_CLIENT):
            self.steps -= 1
            if self.steps == -1:
                self._fire()


async def cancel_at(steps, case, etcd, nursery, *, stalls):
    """Return False if the call completes in fewer steps."""
    network, results, cancelled_at = etcd.cluster.network, [], []

    async def resume():
        await trio.sleep(STALL_SECONDS)
        network.resume("m0")

    def cancel():
        scope.cancel()
        cancelled_at.append(trio.current_time())
        if stalls:
            network.pause("m0")
            nursery.start_soon(resume)

    countdown = Countdown(steps, cancel)
    with trio.CancelScope() as scope:
        if not steps:
            countdown.before_task_step(trio.lowlevel.current_task())
        else:
            countdown.steps -= 1
        trio.lowlevel.add_instrument(countdown)
        try:
            results.append(await case.call())
        finally:
            trio.lowlevel.remove_instrument(countdown)
    if cancelled_at and not results:
        assert trio.current_time() - cancelled_at[0] <= (0.51 if stalls else 0.1)
    with trio.fail_after(30):
        await case.check(results)
    return bool(cancelled_at)


def cancel_everywhere(name, transport, *, stalls=False, timeout=None):
    async def main():
        async with VirtualEtcd(1).running() as etcd, trio.open_nursery() as nursery:
            IS_CLIENT.set(True)
            async with etcd.connect(transport=transport, timeout=timeout) as root:
                for steps in itertools.count():
                    await root.get("connected")
                    async with OPERATIONS[name](root.namespace(f"{steps}/")) as case:
                        if not await cancel_at(steps, case, etcd, nursery, stalls=stalls):
                            break
        assert steps > 1

    simulate(main, seed=0)


@pytest.mark.parametrize("wire", ["grpc", "json"])
@pytest.mark.parametrize("name", OPERATIONS)
def test_an_operation_can_be_cancelled_at_each_checkpoint(name, wire):
    cancel_everywhere(name, wire)


@pytest.mark.parametrize("name", WITH_CLEANUP)
def test_an_operation_can_be_cancelled_at_each_checkpoint_while_the_member_stalls(name):
    cancel_everywhere(name, "grpc", stalls=True)


@pytest.mark.parametrize("name", ["Client.put", "Client.watch", "Mirror.wait_synced", *WITH_CLEANUP])
def test_an_operation_can_be_cancelled_at_each_checkpoint_under_a_default_deadline(name):
    cancel_everywhere(name, "grpc", timeout=10)


def test_every_public_operation_is_covered():
    assert waiting_operations() <= OPERATIONS.keys()
