"""Starts a two-step call, and records its result."""

import trio

from trioetcd.api.services import RPCS
from trioetcd.node.calls import CallContext, TwoSteps
from trioetcd.scheduling.fairness.flows import OWN
from trioetcd.scheduling.waiters import Waiter
from trioetcd.testing.member import MemoryMember

_BY_REQUEST = {rpc.request: rpc for rpc in RPCS if rpc.client_streaming or not rpc.server_streaming}


class Heard:
    """A waiter that records its results."""

    def __init__(self) -> None:
        self.is_waiting = True
        self.flow = OWN
        self.values: list[object] = []
        self.errors: list[Exception] = []
        self.came = trio.Event()

    def wake(self, value: object) -> None:
        self.values.append(value)
        self._end()

    def fail(self, error: Exception) -> None:
        self.errors.append(error)
        self._end()

    def has_hung_up(self) -> bool:
        return False

    def _end(self) -> None:
        self.is_waiting = False
        self.came.set()


def steps_of(member: MemoryMember, request: object) -> TwoSteps:
    steps = member.services.two_steps(_BY_REQUEST[type(request)])
    assert steps is not None
    return steps


def begin(member: MemoryMember, request: object, waiter: Waiter, token: str | None = None) -> bool:
    return steps_of(member, request).begin(request, CallContext(token), waiter)
