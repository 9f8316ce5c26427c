"""The object that `Queue.claim` yields. It only records the block's outcome, which `worker` applies."""

from datetime import timedelta
from functools import cached_property
from typing import NamedTuple

from trioetcd.api import messages as m
from trioetcd.client.operations.keys import Text, to_bytes
from trioetcd.client.operations.txn import txn_request
from trioetcd.client.operations.values import Value, ValueType, decode_value, encode_value
from trioetcd.client.recipes.queues import delays


class Finish(NamedTuple):
    operations: tuple[m.RequestOp, ...] = ()


class Retry(NamedTuple):
    seconds: float


class SetAside(NamedTuple):
    queue: bytes
    value: bytes


type Outcome = Finish | Retry | SetAside


class Claim[V = bytes]:
    """An item that a worker is processing; created by `Queue.claim`."""

    def __init__(
        self, value: bytes, attempt: int, *, guard: m.Compare, key: bytes = b"", value_type: ValueType[V] | None = None
    ) -> None:
        self._pair = m.KeyValue(key=key, value=value)
        self._value_type = value_type
        self.attempt = attempt
        """How many times `Queue.claim` has delivered the item, including this time and workers that died."""
        self.guard = guard
        """A transaction comparison that succeeds only while this worker has the item.

        If the worker dies after a guarded write, the next one repeats it. `on_success` prevents that too.
        """
        self._outcome: Outcome = Finish()
        self._end: Exception | None = None  # blocking code is still inside the block when a loss ends the claim

    def __repr__(self) -> str:
        return f"<Claim of {len(self._pair.value)} bytes, attempt {self.attempt}>"

    @cached_property
    def value(self) -> V:
        """The value that was put. Raises InvalidValue if it does not decode; the item can still be set aside."""
        return decode_value(self._pair, self._value_type)

    def set_aside(self, queue: Text, *, value: Value | None = None) -> None:
        """When the block succeeds, move the item to the named queue atomically, instead of deleting it.

        Args:
            queue: The name of the other queue.
            value: Store this instead of the item's value, such as a copy that includes the error. `Queue.move_all`
                returns it unchanged, so the workers must be able to decode it.
        """
        self._check_open()
        self._outcome = SetAside(to_bytes(queue), self._pair.value if value is None else encode_value(value))

    def retry_after(self, seconds: float | timedelta) -> None:
        """When the block succeeds, keep the item and its count of attempts, and delay it as `Queue.put` does.

        With 0 seconds, the item goes behind the waiting ones. If the block raises, as when its claim is lost, the item
        may return without the delay. Of several calls to this method and `set_aside`, the last one applies.
        """
        self._check_open()
        self._outcome = Retry(delays.seconds_of(seconds))

    def on_success(self, *operations: m.RequestOp) -> None:
        """Apply operations in the transaction that deletes the item, so that they take effect exactly once.

        ```python
        item.on_success(put_op("results/7", "sent"), delete_op("drafts/7"))
        ```

        Repeated calls add up. The operations are dropped if the block fails, or calls `set_aside` or `retry_after`. If
        the server refuses them, the block raises its error, and the item returns to the queue. After Unavailable,
        either they were applied and the item is gone, or neither.
        """
        self._check_open()
        checked = txn_request((), operations, ()).success
        if isinstance(self._outcome, Finish):
            self._outcome = Finish((*self._outcome.operations, *checked))

    def _check_open(self) -> None:
        if self._end is not None:
            raise self._end

    def _close(self, error: Exception) -> Outcome:
        """Make later calls raise `error`, and return the outcome."""
        self._end = error
        return self._outcome
