"""Distributed FIFO queues, compatible with `recipe.Queue` in etcd's Go client.

`backlog` and `delays` describe the keys.

Consumers that all took the oldest item would collide, and all but one would have to try again. So after a collision, a
consumer picks a random position within a window, which grows with each collision and shrinks with each success. A
position beyond the end of the queue becomes a short delay, so that idle consumers do not all race for each new item.
"""

import itertools
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import replace
from datetime import datetime, timedelta
from functools import cached_property, partial
from queue import Empty
from random import Random
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

import trio

from trioetcd.api import messages as m
from trioetcd.client.backoff import Backoff
from trioetcd.client.blocks import Closed
from trioetcd.client.errors import EtcdError, InvalidValue, LeaseLost, LeaseNotFound, PermissionDenied
from trioetcd.client.misuse import needs_with
from trioetcd.client.operations.calls import Calls
from trioetcd.client.operations.keys import Text, to_bytes
from trioetcd.client.operations.lease import Lease, UnusedLeases
from trioetcd.client.operations.namespace import GuardKey
from trioetcd.client.operations.txn import (
    create_revision_of,
    delete_op,
    get_op,
    lease_of,
    mod_revision_of,
    put_op,
    txn_request,
)
from trioetcd.client.operations.values import ValueType, check_value_type, decode_value, encode_value
from trioetcd.client.recipes.deletions import abandon_if_deleted, revision_of
from trioetcd.client.recipes.locks.lock import this_process
from trioetcd.client.recipes.queues import delays
from trioetcd.client.recipes.queues.backlog import COUNTER, RECEIPT, Backlog, name_of, next_item_key
from trioetcd.client.recipes.queues.receipts import Receipts, Removal
from trioetcd.client.recipes.queues.returns import Returns
from trioetcd.client.recipes.queues.shutdown import Shutdown
from trioetcd.client.recipes.timeouts import deadline_after, expecting_responses
from trioetcd.client.transport.failures import is_final, persist
from trioetcd.util.caches import is_hashable

_WINDOW_MAX: Final = 128
_GROWTH, _DECAY = 4.0, 0.75
"""The window settles where about one attempt in six collides."""
_DELAY_SECONDS_MAX: Final = 0.5
_QUEUES_MAX: Final = 1024
_SKIPPED_MAX: Final = 10_000


class Contention:
    """The windows of the queues on which a client has recently collided with other consumers, by full prefix."""

    def __init__(self) -> None:
        self._windows: dict[bytes, float] = {}

    def window(self, queue: bytes) -> int:
        return int(self._windows.get(queue, 1))

    def collided(self, queue: bytes, window: int) -> None:
        """Grow from the window that was used, so that simultaneous collisions of one client's tasks count once."""
        self._windows[queue] = max(self._windows.pop(queue, 1), min(window * _GROWTH, _WINDOW_MAX))
        if len(self._windows) > _QUEUES_MAX:
            del self._windows[next(iter(self._windows))]

    def succeeded(self, queue: bytes) -> None:
        if (window := self._windows.pop(queue, 1) * _DECAY) > 1:
            self._windows[queue] = window


class QueueState:
    """The state that all queues of a client and its views share."""

    def __init__(self) -> None:
        self.contention = Contention()
        self.returns = Returns()
        self.receipts = Receipts()
        self.leases = UnusedLeases()
        self.numbers = itertools.count()
        self.watchers: WeakValueDictionary[object, trio.Semaphore] = WeakValueDictionary()
        """The turns of idle consumers that would accept the same items."""
        self.skipped: dict[tuple[object, ...], None] = {}
        """The items that `work` has reported as invalid, from the oldest to the newest. See `Queue._identity`."""
        self.hints: dict[bytes, tuple[bytes | None, int]] = {}
        """The ID in `Backlog.horizon`, and `Backlog.claimed`, by full prefix."""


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
        self._destination: bytes | None = None
        self._delay_seconds: float | None = None
        self._operations: list[m.RequestOp] = []
        self._end: Exception | None = None  # blocking code is still inside the block when a loss ends the claim

    def __repr__(self) -> str:
        return f"<Claim of {len(self._pair.value)} bytes, attempt {self.attempt}>"

    @cached_property
    def value(self) -> V:
        """The value that was put. Raises InvalidValue if it does not decode; the item can still be set aside."""
        return decode_value(self._pair, self._value_type)

    def set_aside(self, queue: Text) -> None:
        """When the block succeeds, move the item to the named queue atomically, instead of deleting it."""
        self._check_open()
        self._destination, self._delay_seconds = to_bytes(queue), None

    def retry_after(self, seconds: float | timedelta) -> None:
        """When the block succeeds, keep the item and its count of attempts, and delay it as `Queue.put` does.

        If the block raises, as when its claim is lost, the item may return without the delay. Of several calls to this
        method and `set_aside`, the last one applies.
        """
        self._check_open()
        self._destination, self._delay_seconds = None, delays.seconds_of(seconds)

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
        self._operations += txn_request((), operations, ()).success

    def _check_open(self) -> None:
        if self._end is not None:
            raise self._end


class _Keys(NamedTuple):
    """The keys that belong to one item, and the revision at which it was written."""

    item: bytes
    claim: bytes
    counter: bytes
    mod_revision: int
    attempts: int = 0
    """The deliveries before the latest delay, which the counter omits."""


class Queue[V = bytes]:
    """A distributed queue; created by `Client.queue`.

    A single consumer receives the items in the order in which they were put. A consumer that collides with another
    picks at random among the 128 oldest unclaimed items, or waits up to half a second if the queue is shorter. After at
    most 15 items without a collision, it takes the oldest again.

    An item takes about two transactions, or three to six if idle consumers race for it. That cost hardly depends on the
    backlog, except for items that the server must sort: those from etcd's Go client, and those that were set aside by a
    user who may not read the destination. Other keys under the queue's name are never delivered, but many slow it down.
    """

    def __init__(
        self,
        calls: Calls,
        random: Random,
        name: Text,
        state: QueueState | None = None,
        *,
        value_type: ValueType[V] | None = None,
        owner: bytes | None = None,
    ) -> None:
        check_value_type(value_type)
        self._value_type = value_type
        self._channel = calls._channel  # noqa: SLF001 # the client's own recipe
        self._state = state or QueueState()
        self._calls = calls
        self._random = random
        self._owner = owner
        self._name = to_bytes(name)
        self._items = self._name + b"/"
        self._full_prefix = self._channel.prefix + self._items  # unlike the name, it is unique across namespaces
        self._type_name = value_type if is_hashable(value_type) else repr(value_type)
        folder, slash, last = self._name.rpartition(b"/")
        self._claims = folder + slash + b"__" + last + b"/"
        self._shutdown = Shutdown(f"this object for the queue {self._name!r} has been shut down")

    def shutdown(self, _signal: object = None, _frame: object = None, /) -> None:
        """Make this object's waiting and later `get`, `work` and `claim` raise `queue.ShutDown`.

        Blocks in progress finish, and a call that is already taking an item still delivers it. `put` keeps working, and
        so do other objects for the same name. Any thread may call this. To serve as a signal handler, it accepts and
        ignores `_signal` and `_frame`.
        """
        self._shutdown.request()

    async def put(
        self,
        value: V | Text,
        *,
        delay: float | timedelta = 0,
        at: datetime | None = None,
        compare: Sequence[m.Compare] = (),
        success: Sequence[m.RequestOp] = (),
    ) -> bool:
        """Append an item to the queue. Return False, and write nothing, if a comparison does not hold.

        ```python
        await queue.put("mail 7", compare=[version_of("sent/7") == 0], success=[put_op("sent/7", "")])
        ```

        After Unavailable or DeadlineExceeded, the item may have been appended. The call above is safe to repeat,
        because its own write makes the comparison fail.

        Args:
            value: The item.
            delay: Deliver the item no sooner than this many seconds from now. A negative delay is none. Each consumer
                judges that by its own wall clock, so the hosts' clocks must agree. etcd's Go client ignores delays.
            at: Instead of `delay`, deliver the item no sooner than this time, which needs a time zone.
            compare: Comparisons as in `Client.txn`, such as a lock's `guard`.
            success: Further operations to apply in the same transaction. Their responses are discarded.
        """
        others = txn_request(compare, success, ())
        encoded = encode_value(value, self._value_type)
        if (due := delays.due_for(delay, at)) is None:
            return (await self._append(self._name, encoded, others.compare, others.success)).succeeded
        write = put_op(self._later_key(due, 0), encoded)
        return (await self._calls.txn(compare=others.compare, success=[*others.success, write])).succeeded

    def _later_key(self, due: int, attempts: int) -> bytes:
        return self._items + delays.LATER + delays.new_name(due, attempts, next(self._state.numbers), self._random)

    async def _postpone(
        self, is_ours: list[m.Compare], writes: list[m.RequestOp], key: bytes, value: bytes
    ) -> m.TxnResponse:
        """End a claim with a delay. This is repeated in doubt, because the item could otherwise return immediately."""
        failure = [get_op(key, count_only=True)]
        send = partial(self._calls.txn, compare=is_ours, success=[*writes, put_op(key, value)], failure=failure)
        response = await persist(send, self._random, repeatable=True, deadline=self._channel.retry_deadline())
        response.succeeded = response.succeeded or response.responses[0].response_range.count > 0  # by an earlier try
        return response

    async def qsize(self) -> int:
        """Return the number of items that wait for a consumer, which excludes claimed ones and those not yet due.

        Another key under the queue's name may be counted if it starts with as many zeros as the items' IDs. Those start
        with at least seven until revision 1,000,000,000.
        """
        with self._explaining_permissions():
            return await Backlog(self._calls, self._items, self._claims).count()

    async def _restore(self, key: bytes, value: bytes) -> None:
        """A slow producer may have chosen the same key since the item was removed. The item then loses its place."""
        if not await persist(partial(self._calls.put_if_absent, key, value), self._random, repeatable=False):
            await persist(partial(self._append, self._name, value), self._random, repeatable=False)

    async def _append(
        self, queue: bytes, value: bytes, compare: Sequence[m.Compare] = (), success: Sequence[m.RequestOp] = ()
    ) -> m.TxnResponse:
        """Add an item to a transaction. It is repeated only if another producer has chosen the same key."""
        while True:
            key = await next_item_key(self._calls, queue, self._random.randrange(1, 1000))
            response = await self._calls.txn(
                compare=[*compare, create_revision_of(key) == 0],
                success=[*success, put_op(key, value)],
                failure=[get_op(key, keys_only=True)],
            )
            if response.succeeded or not response.responses[0].response_range.kvs:
                return response

    async def get(self, block: bool = True, timeout: float | None = None) -> V:  # noqa: FBT001, FBT002 # as in `queue`
        """Remove and return the next item, waiting if the queue is empty.

        The item is lost if this process dies before handling it; use `work` to avoid that. A cancelled call either
        returns the item or puts it back. An item that does not decode is removed, and raised in an InvalidValue.

        If the response to the removal is lost, the call finds out whether it has the item, for up to `retry_seconds`.
        That fails if the cluster is full or has just been compacted. An item can also be lost if the connection breaks
        while it is put back. The client logs a warning in these cases.

        Args:
            block: If False, the timeout is 0.
            timeout: Wait at most this many seconds for an item, and then raise `queue.Empty` from the standard library.
                If the cluster cannot confirm that the queue is empty, an EtcdError is raised instead. The timeout never
                interrupts a removal, so it loses no item, but an outage can then prolong the call.
        """
        return self.decode(await self.take(timeout=timeout if block else 0))

    async def get_nowait(self) -> V:
        """The same as `get(block=False)`. It waits for the cluster's response, but not for an item."""
        return await self.get(block=False)

    async def take(self, settled: trio.Event | None = None, *, timeout: float | None = None) -> m.KeyValue:
        """Like `get`, for a caller in another thread, which then calls either `decode` or `put_back`.

        Once an item is removed, closing the client waits briefly for `settled`, so that `put_back` still works.
        """
        with self._explaining_permissions():
            _, taken = await self._take(partial(self._remove, settled), deadline_after(timeout))
        return _pair(taken, 0)

    def decode(self, item: m.KeyValue) -> V:
        return decode_value(item, self._value_type)

    def put_back(self, item: m.KeyValue) -> None:
        self._state.returns.put_back(self._full_prefix, self._channel.tasks, item, self._restore)

    @needs_with
    @asynccontextmanager
    async def work(self, *, ttl: int = 10, timeout: float | None = None) -> AsyncIterator[V]:
        """Claim the next item, and remove it from the queue if the block succeeds.

            async with client.queue("mails").work() as mail:
                await send(mail)

        If the block raises or is cancelled, the item returns to the queue. Raises LeaseLost if another worker may have
        received the item before the block finished, and Unavailable if the removal cannot be confirmed, so a worker's
        loop should catch EtcdError. Without a timeout, a waiting worker outlasts outages and refusals. A refused
        removal is retried.

        An item that does not decode raises InvalidValue, and stays in the queue. This client's `work` then skips it
        until it is rewritten. The client remembers 10,000 such items, so a queue with more keeps raising the error.

        Args:
            ttl: If this process dies, the item returns to the queue after this many seconds.
            timeout: Wait at most this many seconds for an item, and then raise `queue.Empty` from the standard library.
                If the cluster cannot confirm that the queue is empty, an EtcdError is raised instead. The timeout may
                be 0, and does not limit the block.
        """
        async with self._process(ttl, deadline_after(timeout), counts=False) as claim:
            yield claim.value

    @needs_with
    @asynccontextmanager
    async def claim(self, *, ttl: int = 10, timeout: float | None = None) -> AsyncIterator[Claim[V]]:
        """Like `work`, but count the item's deliveries, and yield a `Claim`, which can delay it or set it aside.

        ```python
        async with client.queue("mails").claim() as mail:
            if mail.attempt > 3:
                mail.set_aside("failed/mails")
            else:
                await send(mail.value)
        ```

        Args:
            ttl: If this process dies, the item returns to the queue after this many seconds.
            timeout: Wait at most this many seconds for an item, and then raise `queue.Empty` from the standard library.
                If the cluster cannot confirm that the queue is empty, an EtcdError is raised instead. The timeout may
                be 0, and does not limit the block.
        """
        async with self._process(ttl, deadline_after(timeout), counts=True) as claim:
            yield claim

    @asynccontextmanager
    async def _process(self, ttl: int, deadline: float, *, counts: bool) -> AsyncIterator[Claim[V]]:
        """A lease that is lost before an item is delivered protected nothing, so the worker gets another one."""
        backoff, has_waited, is_delivered = Backoff(self._random), False, False
        while True:
            try:
                with self._shutdown.interrupting() as exempt, self._expecting_responses(deadline) as granting:
                    leasing = self._calls._lease_for("a claim in the queue", self._name, ttl, self._state.leases)  # noqa: SLF001 # the client's own recipe
                    async with leasing as lease:
                        has_waited, granting.deadline = True, math.inf
                        exempt()
                        mark = partial(self._mark, lease, counts=counts)
                        with self._explaining_permissions():
                            keys, taken = await self._take(mark, deadline, None if counts else self._is_skipped)
                        if not lease.is_lost:
                            is_delivered = True
                            async with self._deliver(lease, keys, taken, counts=counts) as claim:
                                yield claim
                            return
            except EtcdError as error:
                is_lost = isinstance(error, LeaseLost | LeaseNotFound)
                is_over = is_final(error) or trio.current_time() >= deadline
                if is_delivered or not has_waited or (is_over and not is_lost):
                    raise
            with self._shutdown.interrupting():
                await trio.sleep(backoff.next_seconds())

    def _expecting_responses(self, deadline: float) -> AbstractContextManager[trio.CancelScope]:
        """Each step gets the full time, so that collisions with other consumers do not look like an outage."""
        return expecting_responses(self._channel, max(deadline, trio.current_time()), f"the queue {self._name!r}")

    @asynccontextmanager
    async def _deliver(
        self, lease: Lease, keys: _Keys, taken: m.TxnResponse, *, counts: bool
    ) -> AsyncIterator[Claim[V]]:
        item, revision = _pair(taken, 0), revision_of(taken)
        guard = replace(lease_of(keys.claim) == lease, key=GuardKey(self._channel.prefix + keys.claim))
        attempt = keys.attempts + _pair(taken, -1).version if counts else 0
        claim = Claim(item.value, attempt, guard=guard, key=item.key, value_type=self._value_type)
        if not counts:
            self._check_value(claim, item)
        try:
            async with abandon_if_deleted(self._calls, keys.claim, seen_at=revision, lease=lease, or_detached=True):
                yield claim
        finally:
            end = lease.lost_error() if lease.is_lost else Closed("this claim is closed: its block has exited")
            claim._end = end  # noqa: SLF001 # the claim's own block
        writes = [delete_op(key) for key in (keys.item, keys.counter, keys.claim)]
        is_ours = [mod_revision_of(item.key) == item.mod_revision, guard]
        finish = partial(self._calls.txn, compare=is_ours, success=[*writes, *claim._operations])  # noqa: SLF001 # the claim's own block
        if seconds := claim._delay_seconds:  # noqa: SLF001 # the claim's own block
            key = self._later_key(delays.due_after(seconds), attempt)
            finish = partial(self._postpone, is_ours, writes, key, item.value)
        elif seconds == 0:
            finish = partial(self._calls.txn, compare=is_ours, success=[delete_op(keys.claim)])
        if (destination := claim._destination) is not None:  # noqa: SLF001 # the claim's own block
            finish = partial(self._move, is_ours, writes, destination, item.value, revision)
        deadline = self._channel.retry_deadline()  # giving up at once would repeat the work
        if not (await persist(finish, self._random, repeatable=False, deadline=deadline)).succeeded:
            raise LeaseLost(f"the item {item.key!r} was changed or removed by another client during processing")
        # An item that stays under its key needs a new lease, or the guard of this claim could succeed again.
        lease._is_empty = seconds != 0  # noqa: SLF001 # the claim's own lease

    def _check_value(self, claim: Claim[V], item: m.KeyValue) -> None:
        """An invalid item stays for other clients, but must not block the items behind it."""
        try:
            _ = claim.value
        except InvalidValue:
            skipped = self._state.skipped
            skipped[self._identity(item)] = None
            if len(skipped) > _SKIPPED_MAX:
                del skipped[next(iter(skipped))]
            raise

    def _is_skipped(self, item: m.KeyValue) -> bool:
        return self._identity(item) in self._state.skipped

    def _identity(self, item: m.KeyValue) -> tuple[object, ...]:
        """An item may become valid if it is rewritten, or read as another type."""
        return self._channel.prefix + item.key, item.mod_revision, self._type_name

    async def _move(
        self, is_ours: list[m.Compare], writes: list[m.RequestOp], queue: bytes, value: bytes, claimed_at: int
    ) -> m.TxnResponse:
        """Append a value to another queue, in one transaction with `writes`."""
        with suppress(PermissionDenied):  # a user who may not read that queue cannot see its imported items
            return await self._append(queue, value, is_ours, writes)
        # Consumers order hexadecimal IDs by revision. The random part sets it apart from another cluster's item.
        key = b"%s/f%08x%07x" % (queue, claimed_at % 16**8, self._random.getrandbits(28))
        return await self._calls.txn(compare=is_ours, success=[*writes, put_op(key, value)])

    @contextmanager
    def _explaining_permissions(self) -> Iterator[None]:
        try:
            yield
        except PermissionDenied as error:
            error.add_note(f"this queue reads and writes the prefixes {self._items!r} and {self._claims!r}")
            raise

    async def _take(
        self,
        attempt: Callable[[_Keys, list[m.Compare]], Awaitable[m.TxnResponse]],
        deadline: float,
        is_skipped: Callable[[m.KeyValue], bool] | None = None,
    ) -> tuple[_Keys, m.TxnResponse]:
        """Call `attempt` for unclaimed items until its transaction succeeds. Both branches read the item first.

        Neither the deadline nor a shutdown cancels `attempt`, because an item that it has removed could fail to return.
        """
        horizon, claimed = self._state.hints.get(self._full_prefix, (None, 0))
        backlog = Backlog(self._calls, self._items, self._claims, horizon and self._items + horizon, is_skipped)
        backlog.claimed = claimed
        kind = self._full_prefix, is_skipped and self._type_name
        turn, has_turn = self._state.watchers.setdefault(kind, trio.Semaphore(1)), False

        async def wait_turn() -> bool:
            """Only one idle consumer of a client watches, until it has an item. Return whether this had to wait."""
            nonlocal has_turn
            if has_turn:
                return False
            has_waited = not turn.value
            await turn.acquire()
            has_turn = True
            turns.callback(turn.release)
            return has_waited

        with ExitStack() as turns:
            while True:
                returned = self._state.returns.count
                with self._shutdown.interrupting(), self._expecting_responses(deadline):
                    item, window = await self._choose(backlog, deadline, wait_turn)
                self._keep_hints(backlog)
                await self._state.returns.wait(self._full_prefix)
                if self._state.returns.count != returned:
                    continue
                if item is None:
                    raise Empty(f"the queue {self._name!r} has no unclaimed item")
                keys = self._keys_of(item)
                is_free = [
                    mod_revision_of(item.key) == item.mod_revision,
                    lease_of(item.key) == 0,
                    lease_of(keys.claim) == 0,
                ]
                response = await attempt(keys, is_free)
                if response.succeeded:
                    self._state.contention.succeeded(self._full_prefix)
                    return keys, response
                if any(pair.lease for pair in response.responses[0].response_range.kvs):
                    backlog.ignored.add(item.key)
                else:
                    self._state.contention.collided(self._full_prefix, window)

    def _keys_of(self, item: m.KeyValue) -> _Keys:
        claims, name = self._claims, name_of(item.key)
        attempts = int(delayed["attempts"]) if (delayed := delays.NAME.fullmatch(name)) else 0
        return _Keys(item.key, claims + name, claims + COUNTER + name, item.mod_revision, attempts)

    def _keep_hints(self, backlog: Backlog) -> None:
        hints, horizon = self._state.hints, backlog.horizon
        hints.pop(self._full_prefix, None)
        if horizon is not None or backlog.claimed:
            hints[self._full_prefix] = horizon and horizon.removeprefix(self._items), backlog.claimed
            if len(hints) > _QUEUES_MAX:
                del hints[next(iter(hints))]

    async def _choose(
        self, backlog: Backlog, deadline: float, wait_turn: Callable[[], Awaitable[bool]]
    ) -> tuple[m.KeyValue | None, int]:
        """Wait for an unclaimed item. Return it with the window from which it was chosen.

        The item is None after `deadline`. Only a read decides that, because a watch is silent during an outage too.
        """
        window = self._state.contention.window(self._full_prefix)
        position = self._random.randrange(window)
        started_at = trio.current_time()
        listing = await backlog.read(position + 1)
        # Each earlier position gets the time of two requests to take its item.
        slot_seconds = min(2 * (trio.current_time() - started_at), _DELAY_SECONDS_MAX / window)
        if 0 < len(listing.items) <= position:
            await trio.sleep((position + 1 - len(listing.items)) * slot_seconds)
            listing = await backlog.read(position + 1)
        was_woken = False
        while not listing.items:
            if was_woken:  # another consumer was faster, which costs as much as a collision
                self._state.contention.collided(self._full_prefix, window)
                window = self._state.contention.window(self._full_prefix)
                position = self._random.randrange(window)
                slot_seconds = min(slot_seconds, _DELAY_SECONDS_MAX / window)
            for key in listing.orphans:
                await self._calls.txn(compare=[mod_revision_of(key) <= listing.revision], success=[delete_op(key)])
            if trio.current_time() >= deadline:
                return None, window
            was_woken = False
            with trio.move_on_at(deadline):
                if not await wait_turn():
                    was_woken = await backlog.wait_available(listing, delay_seconds=position * slot_seconds)
            listing = await backlog.read(position + 1)
        return listing.items[position % len(listing.items)], window

    async def _remove(self, settled: trio.Event | None, keys: _Keys, is_free: list[m.Compare]) -> m.TxnResponse:
        async def send(more: Sequence[m.RequestOp]) -> m.TxnResponse:
            read, writes = get_op(keys.item), [*map(delete_op, (keys.item, keys.counter, keys.claim)), *more]
            return await self._calls.txn(compare=is_free, success=[read, *writes], failure=[read])

        async def remove() -> m.TxnResponse:
            item, receipt = m.KeyValue(keys.item, mod_revision=keys.mod_revision), self._claims + RECEIPT
            removal = Removal(
                self._calls, self._random, send, item=item, receipt=receipt, retry_deadline=self._channel.retry_deadline
            )
            try:
                response = await removal.run()
            except EtcdError as error:
                if not is_final(error):
                    self._discard_receipt()
                raise
            if response.succeeded:
                self._discard_receipt()
            if response.succeeded and settled is not None:
                self._channel.tasks.start_cleanup(settled.wait)
            return response

        return await self._state.returns.remove(self._full_prefix, self._channel.tasks, remove, self._restore)

    def _discard_receipt(self) -> None:
        delete = partial(persist, partial(self._calls.delete, self._claims + RECEIPT), self._random, repeatable=True)
        self._state.receipts.discard(self._full_prefix, self._channel.tasks, delete)

    async def _mark(self, lease: Lease, keys: _Keys, is_free: list[m.Compare], *, counts: bool) -> m.TxnResponse:
        read = get_op(keys.item)
        writes = [put_op(keys.claim, self._owner or this_process(), lease=lease)]
        if counts:
            writes += [put_op(keys.counter, b""), get_op(keys.counter)]
        return await self._calls.txn(compare=is_free, success=[read, *writes], failure=[read])


def _pair(response: m.TxnResponse, index: int) -> m.KeyValue:
    """Return the key that one of a transaction's operations has read."""
    return response.responses[index].response_range.kvs[0]
