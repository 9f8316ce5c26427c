"""Answering a RangeRequest, with what etcd makes of every combination of its options.

- `count` is the number of keys in the range, whatever limit and filters leave of them.
- The limit is applied while keys are gathered (plus one, to know whether there are more) unless an order or a filter is
  asked for. Sorting by a target other than KEY without naming an order is ascending, but *after* that limit.
- Revisions of 0 and below stand for the newest.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter
from typing import Any, Final

from trioetcd.api import messages as m
from trioetcd.api.encoding import Encoding
from trioetcd.api.errors import ApiError, Code
from trioetcd.storage.mvcc.encodings import EncodedKv
from trioetcd.storage.mvcc.go_sort import go_sorted
from trioetcd.storage.mvcc.versions import Versions, end_of

_NONE: Final = int(m.SortOrder.NONE)
_ASCEND: Final = int(m.SortOrder.ASCEND)
_DESCEND: Final = int(m.SortOrder.DESCEND)
_KEY: Final = int(m.SortTarget.KEY)
_VALUE: Final = int(m.SortTarget.VALUE)

_SORT_KEYS: Final[dict[int, Callable[[m.KeyValue], Any]]] = {
    m.SortTarget.KEY: attrgetter("key"),
    m.SortTarget.VERSION: attrgetter("version"),
    m.SortTarget.CREATE: attrgetter("create_revision"),
    m.SortTarget.MOD: attrgetter("mod_revision"),
    m.SortTarget.VALUE: attrgetter("value"),
}


_BLOCK: Final = 16
"""Records that are read before their bytes are looked at."""


class NeedsSlices(Exception):
    """A range is more than one slice: `large_range` reads it."""


def answer_range(
    store: Versions, request: m.RangeRequest, *, whole: bool = True, encoding: Encoding | None = None
) -> m.RangeResponse:
    """The answer, without a header. Raises COMPACTED, FUTURE_REV; the request must have passed `checks.check_range`.

    Unless it must be `whole`, what is more than one slice raises `NeedsSlices`. With an `encoding`, versions may be
    encoded already (`encodings.EncodedKv`).
    """
    store.counts.ranges += 1  # also one that is refused, as etcd does
    try:
        return _answer(store, request, encoding, whole=whole)
    except NeedsSlices:
        store.counts.ranges -= 1  # it is counted where it is read
        raise


def _answer(store: Versions, request: m.RangeRequest, encoding: Encoding | None, *, whole: bool) -> m.RangeResponse:
    at = request.revision
    if at > 0:
        store.check_revision(at)
        if at == store.read_revision:
            at = 0
    if not request.range_end:
        return answer_key(store, request, max(at, 0), encoding)
    if not whole and at > 0 and store.index.count_all(request.key, end_of(request.range_end)) > store.slice_size.keys:
        raise NeedsSlices
    if request.count_only:
        return m.RangeResponse(None, [], False, _count(store, request, at))
    filtered = has_filters(request)
    limit = 0 if filtered or request.sort_order != _NONE or request.limit <= 0 else request.limit + 1
    count, kvs = _gather(store, request, at, limit, _loader(store, request, encoding), whole=whole)
    if filtered:
        kvs = [kv for kv in kvs if passes(kv, request)]
    kvs = _ordered(kvs, request)
    more = 0 < request.limit < len(kvs)
    if more:
        kvs = kvs[: request.limit]
    if request.keys_only and request.sort_target == m.SortTarget.VALUE:
        for kv in kvs:
            kv.value = b""
    return m.RangeResponse(None, kvs, more, count)


def answer_key(store: Versions, request: m.RangeRequest, at: int, encoding: Encoding | None = None) -> m.RangeResponse:
    """The common case: one key, where limits and orders have nothing to do."""
    rev = store.index.at(request.key, at) if at else store.index.newest(request.key)
    if not rev:
        return m.RangeResponse()
    if request.count_only:
        return m.RangeResponse(None, [], False, 1)
    filtered = has_filters(request)
    if encoding is not None and not filtered and not request.keys_only:
        encoded: Any = store.load_encoded[encoding](rev)
        return m.RangeResponse(None, [encoded], False, 1)
    kv = store.load_without_value(rev) if request.keys_only else store.load_shared(rev)
    if filtered and not passes(kv, request):
        return m.RangeResponse(None, [], False, 1)
    return m.RangeResponse(None, [kv], False, 1)


def _count(store: Versions, request: m.RangeRequest, at: int) -> int:
    end = end_of(request.range_end)
    if at <= 0:
        return store.index.count_live(request.key, end)
    return len(store.index.lived(request.key, end, at))


def _gather(
    store: Versions, request: m.RangeRequest, at: int, limit: int, load: Callable[[int], Any], *, whole: bool
) -> tuple[int, list[Any]]:
    """Return the number of keys in the range, and the versions of the first `limit` of them (0: of all)."""
    end = end_of(request.range_end)
    index = store.index
    if at <= 0:
        count = index.count_live(request.key, end)
        if not whole and (min(limit, count) if limit else count) > store.slice_size.records:
            raise NeedsSlices
        revs = index.live_revisions(request.key, end, limit)
        if whole or not store.has_large_values:
            return count, [load(rev) for rev in revs]
    else:
        revs = index.lived(request.key, end, at)
        count = len(revs)
        revs = revs[:limit] if limit else revs
        if whole:
            return count, [load(rev) for rev in revs]
    if len(revs) > store.slice_size.records:
        raise NeedsSlices
    kvs: list[Any] = []
    size_bytes = 0
    for start in range(0, len(revs), _BLOCK):
        block = [load(rev) for rev in revs[start : start + _BLOCK]]
        size_bytes += sum(map(size_of, block))
        if size_bytes > store.slice_size.size_bytes:
            raise NeedsSlices
        kvs += block
    return count, kvs


def _loader(store: Versions, request: m.RangeRequest, encoding: Encoding | None) -> Callable[[int], Any]:
    """Choose how to read versions: encoded, if that is wanted and nothing has to be looked at or left out."""
    if request.keys_only and request.sort_target != _VALUE:
        return store.load_without_value
    if encoding is None or request.keys_only or has_filters(request) or order_of(request) is not None:
        return store.load
    return store.load_encoded[encoding]


def size_of(kv: m.KeyValue | EncodedKv) -> int:
    """The bytes of a version's value, at least."""
    return len(kv.value) if isinstance(kv, m.KeyValue) else len(kv)


def has_filters(request: m.RangeRequest) -> bool:
    """True if revisions decide which versions are wanted."""
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def passes(kv: m.KeyValue, request: m.RangeRequest) -> bool:
    """True if the four bounds leave the version in; a bound of 0 is none."""
    low, high = request.min_mod_revision, request.max_mod_revision
    if (low and kv.mod_revision < low) or (high and kv.mod_revision > high):
        return False
    low, high = request.min_create_revision, request.max_create_revision
    return not ((low and kv.create_revision < low) or (high and kv.create_revision > high))


def check_streamed(request: m.RangeRequest) -> None:
    """Refuse what etcd does not answer in parts: an order of its own, and filters."""
    if request.sort_order != _NONE and (request.sort_target != _KEY or request.sort_order != _ASCEND):
        raise ApiError(Code.UNIMPLEMENTED, "RangeStream does not support custom sort orders")
    if has_filters(request):
        raise ApiError(Code.UNIMPLEMENTED, "RangeStream does not support revision filters")


def order_of(request: m.RangeRequest) -> int | None:
    """The order asked for, or None. An unknown order leaves the order of keys, as it does in etcd."""
    order = request.sort_order
    if order == _NONE and request.sort_target != _KEY:
        return _ASCEND
    return order if order in (_ASCEND, _DESCEND) else None


def _ordered(kvs: list[m.KeyValue], request: m.RangeRequest) -> list[m.KeyValue]:
    order = order_of(request)
    if order is None:
        return kvs
    return go_sorted(kvs, key=_SORT_KEYS[request.sort_target], descending=order == _DESCEND)
