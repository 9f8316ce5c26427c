"""The keys of a queue, and reading its oldest unclaimed items.

    app/jobs/<id>       an item of the queue `app/jobs`
    app/__jobs/<id>     a claim on that item, which names its worker and is attached to the worker's lease
    app/__jobs/~<id>    an empty key whose version counts the item's deliveries by `Queue.claim`
    app/__jobs/~000...  the receipt of the latest `Queue.get`, named so that it is deleted like an orphaned counter

Claims are not stored under the queue's name, because the Go client would deliver them as items. A claim without a
lease was copied, and would never end, so it counts as none. For a delayed item, `<id>` is its name (see `delays`).

An item's ID has 19 digits: a revision that preceded its creation, and three digits that tell concurrent producers
apart. Key order is therefore arrival order, and a server finds the oldest items without sorting. The IDs of other
producers are times (the Go client) or random (releases before 0.5.0). They sort after ours, and are read by revision.

`import` keeps the keys of items, whose IDs can then exceed the cluster's revision. New IDs continue after those.
"""

import heapq
import math
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import Final, NamedTuple

import trio

from trioetcd.api import messages as m
from trioetcd.client.blocks import background
from trioetcd.client.errors import Compacted
from trioetcd.client.operations.calls import Calls
from trioetcd.client.operations.txn import get_op
from trioetcd.client.recipes.deletions import revision_of
from trioetcd.client.recipes.queues import delays
from trioetcd.client.recipes.queues.old_delays import OLD, OLD_ITEM, move_first

ITEM_ID: Final = re.compile(rb"[0-9a-f]{16}|[0-9]{19}")
_NAME: Final = re.compile(ITEM_ID.pattern + b"|" + delays.NAME.pattern)
_ITEM: Final = re.compile(ITEM_ID.pattern + b"|" + delays.LATER + delays.NAME.pattern)
_OURS: Final = (b"00000", b"00001")
_OTHERS: Final = (b"00001", b"g")
_ID_DIGITS: Final = 19
_TAKEN_MAX: Final = 256
_FREE_MAX: Final = 32
_SOON: Final = 5_000_000
"""A read counts the items that are due within these microseconds, so that a short wait needs no read of later ones."""
_COUNTED_MAX: Final = 2000
"""etcd visits every key of a range to count it, so a read of a longer queue ends after about this many items."""
COUNTER: Final = b"~"
RECEIPT: Final = COUNTER + b"0" * _ID_DIGITS


def item_key(name: bytes, revision: int, suffix: int) -> bytes:
    return b"%s/%016d%03d" % (name, revision, suffix)


def name_of(key: bytes) -> bytes:
    """Return the part that the keys of an item and of its claim have in common."""
    return key.rpartition(b"/")[2]


async def next_item_key(calls: Calls, name: bytes, suffix: int) -> bytes:
    """Return a key that sorts after every item in the queue."""
    items = name + b"/"
    revision = revision_of(await calls.get(items, count_only=True))
    ahead = m.RangeRequest(
        key=item_key(name, revision, 0), range_end=items + _OURS[1], keys_only=True, serializable=True, limit=1
    )
    ahead.sort_order = m.SortOrder.DESCEND  # cheap, because the range is empty unless items were imported
    while found := (await calls.call(ahead)).kvs:
        if (last := found[0].key.removeprefix(items)).isdigit() and len(last) == _ID_DIGITS:
            return item_key(name, int(last[:-3]) + 1, suffix)
        folder, slash, _ = last.partition(b"/")
        ahead.range_end = items + folder + slash  # skip another key, or all of a nested queue
    return item_key(name, revision, suffix)


class Listing(NamedTuple):
    """The oldest unclaimed items, without their values."""

    items: list[m.KeyValue]
    revision: int
    """Every change up to this revision is reflected."""
    orphans: list[bytes]
    """If there are no items: the counters and copied claims of items that another kind of client has removed."""
    read_at: int
    """The time by which the delayed items were judged."""
    none_due_until: int


class Backlog:
    """Reads a queue for one consumer."""

    def __init__(
        self,
        calls: Calls,
        items: bytes,
        claims: bytes,
        horizon: bytes | None = None,
        is_skipped: Callable[[m.KeyValue], bool] | None = None,
    ) -> None:
        """`items` and `claims` are prefixes. Counters are under `claims`. `is_skipped` selects items to pass over."""
        self.horizon = horizon
        """The key at which a read of a long queue ends, unless it finds too few items. It affects only the cost."""
        self.claimed = 0
        """The number of claims when the queue was last read. It affects only the cost."""
        self._calls = calls
        self._items = items
        self._later = items + delays.LATER
        self._claims = claims
        self.ignored: set[bytes] = set()
        """Keys that turned out to have a lease, which etcd 3.7 omits from `keys_only` responses."""
        self._is_skipped = is_skipped

    async def read(self, count: int, *, moves: bool = True) -> Listing:
        """Return up to `count` items. One request usually suffices."""
        limit = count + self.claimed + self.claimed // 4 + 1
        ours_end, others_end = self._items + _OURS[1], self._items + _OTHERS[1]
        ours = m.RangeRequest(self._items + _OURS[0], self.horizon or ours_end, keys_only=True, limit=limit)
        others = m.RangeRequest(self._items + _OTHERS[0], others_end, keys_only=True, limit=limit)
        # As in the Go client. trioetcd sorts by this revision without loading the keys.
        others.sort_order, others.sort_target = m.SortOrder.ASCEND, m.SortTarget.MOD
        later = delays.boundary(self._later, now := delays.now())
        due = m.RangeRequest(self._later, later, keys_only=True, limit=limit)
        held = m.RangeRequest(self._claims, self._claims + OLD)  # etcd 3.7 omits leases with `keys_only`
        reads = [m.RequestOp(request_range=one) for one in (held, ours, others, due)]
        reads.append(get_op(later, range_end=delays.boundary(self._later, now + _SOON), count_only=True))
        reads.append(get_op(self._claims + OLD_ITEM, prefix=True, count_only=True))
        response = await self._calls.txn(success=reads)
        claims, first_ours, first_others, first_due, soon, old = (one.response_range for one in response.responses)
        if old.count and moves:
            await move_first(self._calls, self._items, self._claims)
            # A consumer that waits from this revision is woken by its own moves, and continues them.
            return (await self.read(count, moves=False))._replace(revision=revision_of(response))
        claimed = {pair.key.removeprefix(self._claims) for pair in claims.kvs if pair.lease}
        in_use = {*claimed}
        self.claimed = len(claimed)

        def is_available(pair: m.KeyValue) -> bool:
            name = name_of(pair.key)
            if self._is_skipped is not None and self._is_skipped(pair):
                in_use.add(name)  # its counter is no orphan
                return False
            is_excluded = pair.lease or name in claimed or pair.key in self.ignored
            return not is_excluded and bool(_ITEM.fullmatch(pair.key, len(self._items)))

        async def read_oldest(request: m.RangeRequest, found: m.RangeResponse, end: bytes) -> m.RangeResponse:
            while True:
                found.kvs = [*filter(is_available, found.kvs)]
                if len(found.kvs) >= count or not (found.more or request.range_end != end):
                    if found.kvs and found.count > 2 * _COUNTED_MAX and request is ours:
                        self._lower_horizon(found, revision_of(response))
                    return found
                if found.more:
                    request.limit = max(request.limit * 4, len(claimed) + count)  # other keys may share the prefix
                else:
                    request.range_end, self.horizon = end, None
                found = await self._calls.call(request)

        ranges = (ours, first_ours, ours_end), (others, first_others, others_end), (due, first_due, later)
        found = [(await read_oldest(*one)).kvs for one in ranges]
        items = [*islice(heapq.merge(*found, key=attrgetter("mod_revision")), count)]
        names = {} if items else {one.key: one.key[len(self._claims) :].removeprefix(COUNTER) for one in claims.kvs}
        # A consumer whose clock is ahead may have counted a delivery of an item that is not due here.
        in_use.update(name for name in names.values() if delays.due_of(name) > now)
        orphans = [key for key, name in names.items() if name not in in_use and _NAME.fullmatch(name)]
        return Listing(items, revision_of(response), orphans, now, now if soon.count else now + _SOON)

    def _lower_horizon(self, found: m.RangeResponse, revision: int) -> None:
        """Assume that the IDs of the counted items are evenly spread up to the horizon, or else up to the present."""
        name = found.kvs[-1].key.removeprefix(self._items)
        if len(name) != _ID_DIGITS:
            return
        first = int(name[:-3])
        last = revision if self.horizon is None else int(self.horizon[-_ID_DIGITS:-3])
        span = max(last - first, found.count)  # each item took a revision, but imported IDs can be ahead of the present
        horizon = item_key(self._items[:-1], first + span * _COUNTED_MAX // found.count + 1, 0)
        self.horizon = min(horizon, self.horizon or horizon) if horizon < self._items + _OURS[1] else None

    async def count(self) -> int:
        """Count the unclaimed items at one revision. Only the items of other producers are transferred."""
        while True:
            with suppress(Compacted):
                return await self._count()

    async def _count(self) -> int:
        """The server counts only the IDs that were issued, because a nested queue's name may begin with zeros too."""
        calls, name = self._calls, self._items.removesuffix(b"/")
        start, end = item_key(name, 0, 0), min(await next_item_key(calls, name, 0), self._items + _OURS[1])
        ours = await calls.get(start, range_end=end, count_only=True)
        revision = revision_of(ours)
        scan = partial(calls.scan, revision=revision)
        later, old = delays.boundary(self._later, now := delays.now()), self._claims + OLD_ITEM
        claimed = {
            (self._later if delays.due_of(name := name_of(pair.key)) else self._items) + name
            async for pair in scan(self._claims, range_end=self._claims + _OTHERS[1])
            if pair.lease
        }
        read = partial(calls.get, revision=revision, count_only=True)
        # A claim can outlive its item, if another client deletes that.
        reads = [partial(read, key) for key in sorted(claimed) if start <= key < end or self._later <= key < later]
        count = ours.count - sum(found.count for found in await _together(reads))
        async for pair in scan(end, range_end=self._items + _OTHERS[1]):
            count += not (pair.lease or pair.key in claimed) and bool(ITEM_ID.fullmatch(pair.key, len(self._items)))
        due = [
            get_op(first, range_end=last, revision=revision, count_only=True)
            for first, last in ((self._later, later), (old, delays.boundary(old, now)))
        ]
        return count + sum(one.response_range.count for one in (await calls.txn(success=due)).responses)

    async def wait_available(self, listing: Listing, *, delay_seconds: float) -> bool:
        """Wait until an item is added, released or due after `listing`, and still seems unclaimed after a delay.

        Idle consumers learn from their watches that another one has taken the item, and send no requests. The result
        is False if the wait has ended only because the queue must be read again.
        """
        changes = _Changes()

        async def follow(prefix: bytes, names: re.Pattern[bytes], frees: Callable[[m.Event], bool]) -> None:
            with suppress(Compacted):
                async with self._calls.watch(prefix, prefix=True, start_revision=listing.revision + 1) as watch:
                    async for event in watch:
                        if names.fullmatch(event.key, len(prefix)):
                            changes.record(name_of(event.key), event.kv.mod_revision, is_free=frees(event))
                        elif event.key.startswith(self._claims + OLD):
                            break
            nursery.cancel_scope.cancel()  # the caller reads the queue again

        async def read_later() -> None:
            while delays.now() < listing.none_due_until:  # noqa: ASYNC110 # the wall clock can jump
                await trio.sleep(delays.nap_seconds(listing.none_due_until))
            start, end = delays.boundary(self._later, listing.read_at), self._later + b":"  # it follows the digits
            with suppress(Compacted):
                async for pair in self._calls.scan(start, range_end=end, keys_only=True, page_size=_FREE_MAX + 1):
                    if _ITEM.fullmatch(pair.key, len(self._items)):
                        changes.record(name := name_of(pair.key), pair.mod_revision, is_free=True)
                        if delays.due_of(name) >= changes.complete_until:
                            return
                return
            nursery.cancel_scope.cancel()

        async with background() as nursery:
            nursery.start_soon(follow, self._items, _ITEM, lambda event: not event.is_delete)
            nursery.start_soon(follow, self._claims, _NAME, lambda event: not event.kv.lease)
            nursery.start_soon(read_later)
            while changes.first_due() > delays.now():
                await changes.wait_due()
                await trio.sleep(delay_seconds)
        return changes.first_due() <= delays.now()


class _Changes:
    """Merges the events of several watches, which arrive in no common order. It may wrongly call an item free."""

    def __init__(self) -> None:
        self.free: dict[bytes, int] = {}
        """The revisions of the unclaimed items that are due first."""
        self.complete_until = math.inf
        """When the first item that did not fit into `free` is due."""
        self._taken: dict[bytes, int] = {}
        self._freed = trio.lowlevel.ParkingLot()

    def record(self, name: bytes, revision: int, *, is_free: bool) -> None:
        if not is_free:
            if self.free.get(name, 0) <= revision:
                self.free.pop(name, None)
            self._taken[name] = max(revision, self._taken.get(name, 0))
            if len(self._taken) > _TAKEN_MAX:
                del self._taken[next(iter(self._taken))]
        elif self._taken.get(name, 0) < revision:
            self.free[name] = max(revision, self.free.get(name, 0))
            if len(self.free) > _FREE_MAX:
                del self.free[last := max(self.free, key=delays.due_of)]
                self.complete_until = min(self.complete_until, delays.due_of(last))
            self._freed.unpark()

    def first_due(self) -> float:
        return min([self.complete_until, *map(delays.due_of, self.free)])

    async def wait_due(self) -> None:
        while (due := self.first_due()) > delays.now():
            with trio.move_on_after(delays.nap_seconds(due)):
                await self._freed.park()


async def _together(reads: Sequence[Callable[[], Awaitable[m.RangeResponse]]]) -> list[m.RangeResponse]:
    """Run reads concurrently, and return their responses in order."""
    if len(reads) <= 1:
        return [await read() for read in reads]
    responses: dict[int, m.RangeResponse] = {}
    done = trio.Event()

    async def run(number: int) -> None:
        responses[number] = await reads[number]()
        if len(responses) == len(reads):
            done.set()

    async with background() as nursery:
        for number in range(len(reads)):
            nursery.start_soon(run, number)
        await done.wait()
    return [responses[number] for number in range(len(reads))]
