"""A key-value service with two-step calls, for tests of inline serving."""

from tests.frontend.fakes import HEADER, FakeKv
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.node.calls import CallContext, WouldBlock, run_two_steps
from trioetcd.scheduling.waiters import Parked, Waiter


class SteppedKv(FakeKv):
    """Puts block until the test completes or fails them. Ranges finish immediately with `outcome`."""

    def __init__(self) -> None:
        super().__init__()
        self.waiters: list[Waiter] = []
        self.begun = 0  # calls started without a task
        self.would_block = False
        self.answers_within = False  # whether `begin_put` completes the call before returning
        self.defect: Exception | None = None
        self.outcome: ApiError | None = None
        self.value = b"v"
        self.tokens: list[str | None] = []

    async def put(self, request: m.PutRequest, context: CallContext) -> m.PutResponse:
        return await run_two_steps(self.begin_put, self.finish_put, request, context)

    def begin_put(self, request: m.PutRequest, context: CallContext, waiter: Waiter) -> bool:
        self._look(waiter)
        if not request.key:
            raise ApiError.of(ErrorKind.EMPTY_KEY)
        self._count(waiter)
        self.waiters.append(waiter)
        if self.answers_within:
            self.wake()
        return True

    def finish_put(self, request: m.PutRequest, context: CallContext, response: m.PutResponse) -> m.PutResponse:
        if self.outcome is not None:
            raise self.outcome
        return response

    async def range(self, request: m.RangeRequest, context: CallContext) -> m.RangeResponse:
        return await run_two_steps(self.begin_range, self.finish_range, request, context)

    def begin_range(self, request: m.RangeRequest, context: CallContext, waiter: Waiter) -> bool:
        self._look(waiter)
        self._count(waiter)
        self.tokens.append(context.token)
        return False

    def finish_range(self, request: m.RangeRequest, context: CallContext, _: None) -> m.RangeResponse:
        if self.outcome is not None:
            raise self.outcome
        return m.RangeResponse(header=HEADER, kvs=[m.KeyValue(key=request.key, value=self.value)], count=1)

    def _look(self, waiter: Waiter) -> None:
        if self.defect is not None:
            raise self.defect
        if self.would_block and not isinstance(waiter, Parked):
            raise WouldBlock("as the test says")

    def _count(self, waiter: Waiter) -> None:
        self.begun += not isinstance(waiter, Parked)

    def wake(self) -> None:
        """Complete the oldest pending put."""
        self.waiters.pop(0).wake(m.PutResponse(header=HEADER))

    def fail(self, error: Exception) -> None:
        self.waiters.pop(0).fail(error)
