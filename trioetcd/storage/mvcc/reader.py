"""The range reader. Every key-value pair in a KV response is read here.

    scan the index --> filter --> sort --> limit --> read the records

A read is a generator that sees the store as of one position (`revision.py`), regardless of concurrent writes. It yields
only when it has used up a slice, so a small read finishes in its first slice and returns plain lists. A read that has
yielded returns `StoredKvs` instead, which loads records while the response is sent. A suspended read delays compaction;
`StoredKvs` does not, because it proceeds at the client's pace.

The options of a range combine as they do in etcd:

- `count` is the number of keys in the range, before filters and limit.
- A sort target without a sort order means ascending, but only the first `limit + 1` keys are sorted.
- A limit of 0 or less means no limit, and a revision of 0 or less means the newest.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from operator import itemgetter
from typing import Any, Final, TypeVar

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code, ErrorKind
from trioetcd.api.schema import Encoding
from trioetcd.slicing import Allowance, Slices, Unfinished, first_slice
from trioetcd.storage.containers import untracked
from trioetcd.storage.mvcc.compaction import Compaction
from trioetcd.storage.mvcc.encodings import ENCODERS
from trioetcd.storage.mvcc.records import decode_record, decode_without_value, read_head
from trioetcd.storage.mvcc.revision import main_of, position_after
from trioetcd.storage.mvcc.sort_runs import sort_runs
from trioetcd.storage.mvcc.versions import RecordView, Versions, end_of

T = TypeVar("T")

HELD_BYTES_MAX: Final = 256 << 20
"""The memory limit for one response: a pointer per key, plus the values if it is sorted by value."""
_POINTER_BYTES: Final = 8
_SCAN_AHEAD: Final = 16
"""Keys scanned beyond a limit, since some may not have existed at the position."""
_FIRST: Final = itemgetter(0)
_SECOND: Final = itemgetter(1)

_NONE: Final = int(m.SortOrder.NONE)
_DESCEND: Final = int(m.SortOrder.DESCEND)
_KEY: Final = int(m.SortTarget.KEY)
_MOD: Final = int(m.SortTarget.MOD)
_VALUE: Final = int(m.SortTarget.VALUE)

_HEAD_FIELDS: Final = {int(m.SortTarget.CREATE): 0, int(m.SortTarget.VERSION): 2}
"""Where `read_head` returns a sort target. The index alone gives the order by key and by mod revision."""


def read_range(
    store: Versions, request: m.RangeRequest, encoding: Encoding | None = None
) -> m.RangeResponse | Unfinished[m.RangeResponse]:
    """Read a range that has passed `check_range`.

    Raises COMPACTED and FUTURE_REV. With an `encoding`, the response may hold `EncodedKv` in place of `KeyValue`.
    """
    store.counts.ranges += 1  # etcd counts refused ranges too
    if request.revision > 0:
        store.check_revision(request.revision)
    return start_read(store, Reader(store, Allowance(store.slice_size)).range(request, store.position, encoding))


def start_read(store: Versions, slices: Slices[T]) -> T | Unfinished[T]:
    """Run the first slice of a read. If it needs more slices, delay compaction until it finishes or is dropped."""
    try:
        next(slices)
    except StopIteration as end:
        result: T = end.value
        return result
    return first_slice(_holding_history(store.compaction, slices))


def _holding_history(compaction: Compaction, slices: Slices[T]) -> Slices[T]:
    oldest_revision = compaction.revision
    with compaction.held():
        while True:
            yield
            if compaction.kept_revision > oldest_revision:  # the client stalled until the hold expired
                raise ApiError.of(ErrorKind.COMPACTED)
            if not isinstance(result := first_slice(slices), Unfinished):
                return result


def has_filters(request: m.RangeRequest) -> bool:
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


class Reader:
    """Reads the contents of one response. Run it with `start_read`. `allowance` limits the first slice's work."""

    __slots__ = ("_allowance", "_held_bytes", "_store", "_view")

    def __init__(self, store: Versions, allowance: Allowance) -> None:
        self._store = store
        self._allowance = allowance
        self._held_bytes = 0
        self._view: RecordView | None = None  # None during the first slice

    def range(
        self, request: m.RangeRequest, position: int, encoding: Encoding | None = None
    ) -> Slices[m.RangeResponse]:
        """Read a range as of `position`. The header contains only the revision."""
        header = m.ResponseHeader(0, 0, main_of(position - 1))
        if request.revision > 0:
            position = position_after(request.revision)
        limit = request.limit
        if request.range_end:
            revs, count = yield from self._scan(request.key, end_of(request.range_end), position, _needed(request))
        else:
            rev = self._store.index.before(request.key, position)
            revs, count = ([rev], 1) if rev else ([], 0)
        if request.count_only:
            return m.RangeResponse(header, [], False, count)
        if has_filters(request):
            revs = yield from self._filter(revs, request)
        more = 0 < limit < len(revs)
        if len(revs) > 1:
            revs = yield from self._sort(revs, request, limit if more else 0)
        if more:
            del revs[limit:]
        kvs: Any = self._load_now(revs, request, encoding)
        if kvs is None:
            kvs = yield from self._load_later(revs, request)
        return m.RangeResponse(header, kvs, more, count)

    def all_match(
        self, key: bytes, range_end: bytes, position: int, matches: Callable[[m.KeyValue], bool]
    ) -> Slices[bool | None]:
        """Return whether every key of a range matches, or None if the range is empty."""
        held_bytes = self._held_bytes
        revs, _ = yield from self._scan(key, end_of(range_end), position, None)
        self._held_bytes = held_bytes
        for rev in revs:
            if self._allowance.is_spent:
                yield from self._pause()
            if not matches(decode_record(self._record(rev))):
                return False
        return True if revs else None

    def _pause(self) -> Slices[None]:
        store = self._store
        yield
        self._allowance = Allowance(store.slice_size)
        if self._view is None:
            self._view = store.record_view()

    def _record(self, rev: int) -> bytes:
        record = self._store.record(rev)
        self._allowance.records -= 1
        self._allowance.size_bytes -= len(record)
        return record

    def _hold(self, size_bytes: int) -> None:
        self._held_bytes += size_bytes
        if self._held_bytes > HELD_BYTES_MAX:
            raise ApiError(
                Code.RESOURCE_EXHAUSTED,
                f"etcdserver: building the response needs more than {HELD_BYTES_MAX} bytes of memory: "
                "read fewer keys, or do not sort by value",
            )

    def _scan(self, key: bytes, end: bytes | None, position: int, needed: int | None) -> Slices[tuple[list[int], int]]:
        """Return the revisions of a range's first `needed` keys (all if None), and the range's total key count."""
        store = self._store
        revs: list[int] = []
        count = 0
        start: bytes | None = key
        while start is not None:
            if self._allowance.is_spent:
                untracked(revs)
                yield from self._pause()
            keys_max = self._allowance.keys
            missing = None if needed is None else needed - len(revs)
            if missing == 0 and store.journal.covers(position):
                change, cost = store.journal.net_change(start, end, position)
                self._allowance.keys -= 1 + cost
                return revs, count + store.index.count_live(start, end) - change
            if missing:
                keys_max = min(keys_max, missing + _SCAN_AHEAD)
            with_deleted = store.journal.may_have_deletions(position)
            found, start, cost = store.index.scan(start, end, position, keys_max, with_deleted=with_deleted)
            self._allowance.keys -= 1 + cost
            count += len(found)
            found = found[:missing]
            self._hold(_POINTER_BYTES * len(found))
            revs += found
        return revs, count

    def _filter(self, revs: list[int], request: m.RangeRequest) -> Slices[list[int]]:
        min_mod, max_mod = request.min_mod_revision, request.max_mod_revision or math.inf
        min_create, max_create = request.min_create_revision, request.max_create_revision or math.inf
        kept: list[int] = []
        for rev in revs:
            if self._allowance.is_spent:
                yield from self._pause()
            create, mod, _, _, _ = read_head(self._record(rev))
            if min_mod <= mod <= max_mod and min_create <= create <= max_create:
                kept.append(rev)
        return kept

    def _sort(self, revs: list[int], request: m.RangeRequest, limit: int) -> Slices[list[int]]:
        """Sort revisions, which are given in key order. Revisions beyond `limit` may be dropped."""
        target, descending = request.sort_target, request.sort_order == _DESCEND
        if target == _KEY:
            if descending:
                revs.reverse()
            return revs
        held_bytes = self._held_bytes
        if target == _MOD:
            size = self._store.slice_size.keys
            runs = (revs[start : start + size] for start in range(0, len(revs), size))
            slices = sort_runs(runs, len(revs), key=main_of, descending=descending, limit=limit)
        else:
            pairs = self._sort_keys(revs, target)
            slices = sort_runs(pairs, len(revs), key=_FIRST, result=_SECOND, descending=descending, limit=limit)
        while isinstance(ordered := first_slice(slices), Unfinished):
            yield from self._pause()
        self._held_bytes = held_bytes
        return ordered

    def _sort_keys(self, revs: list[int], target: int) -> Iterator[list[tuple[Any, int]]]:
        """Yield (sort key, revision) pairs, one list per slice."""
        run: list[tuple[Any, int]] = []
        for rev in revs:
            if self._allowance.is_spent:
                yield run
                run = []
            if target == _VALUE:
                value = decode_record(self._record(rev)).value
                self._hold(len(value))
                run.append((value, rev))
            else:
                run.append((read_head(self._record(rev))[_HEAD_FIELDS[target]], rev))
        yield run

    def _load_now(self, revs: list[int], request: m.RangeRequest, encoding: Encoding | None) -> list[Any] | None:
        """Load key-value pairs if they fit into the first slice, and return None otherwise."""
        store, allowance = self._store, self._allowance
        if revs and (self._view is not None or len(revs) > allowance.records):
            return None
        if request.keys_only:
            encoding = None
        load = store.cache.load
        loaded: list[bytes] = []
        for rev in revs:
            if allowance.size_bytes <= 0:
                return None
            data = load(rev, encoding)
            allowance.size_bytes -= len(data)
            loaded.append(data)
        allowance.records -= len(revs)
        if encoding is not None:
            return loaded
        return [*map(decode_without_value if request.keys_only else decode_record, loaded)]

    def _load_later(self, revs: list[int], request: m.RangeRequest) -> Slices[StoredKvs]:
        self._allowance.records -= 1
        while self._view is None or self._allowance.is_spent:
            yield from self._pause()
        return StoredKvs(revs, self._view, with_values=not request.keys_only)


def _needed(request: m.RangeRequest) -> int | None:
    """Return the number of leading keys needed to build the response, or None if all are needed."""
    if request.count_only:
        return 0
    if request.limit <= 0 or has_filters(request):
        return None
    if request.sort_order == _NONE or (request.sort_target == _KEY and request.sort_order != _DESCEND):
        return request.limit + 1  # the extra key decides `more`
    return None


class StoredKvs(Sequence[m.KeyValue]):
    """The key-value pairs of a large response, loaded on demand. Encoders accept it in place of a list."""

    def __init__(self, revs: Sequence[int], view: RecordView, *, with_values: bool) -> None:
        self._revs = revs
        self._view = view
        self._with_values = with_values
        self._decode = decode_record if with_values else decode_without_value

    def __len__(self) -> int:
        return len(self._revs)

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            return [self._decode(self._view.record(rev)) for rev in self._revs[index]]
        return self._decode(self._view.record(self._revs[index]))

    def slices(self, encoding: Encoding | None = None) -> Iterator[list[Any]]:
        """Yield the pairs one slice at a time. With an `encoding` they may be `EncodedKv`."""
        records_max, bytes_max = self._view.slice_size.records, self._view.slice_size.size_bytes
        convert = ENCODERS[encoding] if encoding is not None and self._with_values else self._decode
        kvs: list[Any] = []
        read_bytes = 0
        for record in map(self._view.record, self._revs):
            kvs.append(convert(record))
            read_bytes += len(record)
            if len(kvs) >= records_max or read_bytes >= bytes_max:
                yield kvs
                kvs, read_bytes = [], 0
        if kvs:
            yield kvs
