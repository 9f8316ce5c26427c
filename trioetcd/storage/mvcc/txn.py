"""Transactions, puts and deletions.

A write has three phases:

1. Decide. All compares, including nested ones, see the state before the transaction. Then the operations of the chosen
   branches are checked, so a refused request changes nothing.
2. Write. Ranges are skipped; only the store's position after each operation is recorded.
3. Respond, only on the member where a client waits. The positions determine the response: a range reads at its
   position, and `prev_kv` at the position before its operation.

The size of a response therefore costs nothing on other members or during log replay. The `apply_` functions skip the
third phase and return None when their `budget` is None.
"""

import operator
from collections.abc import Callable, Iterable, Iterator
from itertools import pairwise, repeat
from typing import Any, Final

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.scheduling.slicing import UNLIMITED, SliceBudget, Slices, Unfinished, run_to_completion
from trioetcd.storage.leases import Leases
from trioetcd.storage.mvcc.checks import KeySpans, check_gaps, keys_compared, tests_existence
from trioetcd.storage.mvcc.reader import Reader, start_read
from trioetcd.storage.mvcc.records import decode_record
from trioetcd.storage.mvcc.revision import MAIN_SHIFT, changes_between
from trioetcd.storage.mvcc.versions import Versions, end_of

_OPERATORS: Final[dict[int, Callable[[Any, Any], bool]]] = {
    int(m.CompareResult.EQUAL): operator.eq,
    int(m.CompareResult.NOT_EQUAL): operator.ne,
    int(m.CompareResult.GREATER): operator.gt,
    int(m.CompareResult.LESS): operator.lt,
}

_FIELDS: Final = {
    int(m.CompareTarget.VERSION): "version",
    int(m.CompareTarget.CREATE): "create_revision",
    int(m.CompareTarget.MOD): "mod_revision",
    int(m.CompareTarget.VALUE): "value",
    int(m.CompareTarget.LEASE): "lease",
}
"""The compared field, which has the same name in `Compare` and in `KeyValue`."""

_VALUE: Final = int(m.CompareTarget.VALUE)
_MOD: Final = int(m.CompareTarget.MOD)
_ZERO: Final = m.KeyValue()
_EXISTING: Final = m.KeyValue(create_revision=1, mod_revision=1, version=1)
_BYTES_PER_KEY: Final = 4096
"""Reading this many bytes of a compared record counts as one more key against `Versions.keys_left`."""


def apply_txn(
    store: Versions, leases: Leases, request: m.TxnRequest, budget: SliceBudget | None
) -> m.TxnResponse | Unfinished[m.TxnResponse] | None:
    """Run and commit a transaction. If it raises `ApiError`, nothing has changed."""
    decisions: list[bool] = []
    ops: list[m.RequestOp] = []
    counts = store.counts
    ranges = counts.ranges
    _decide(store, request, decisions, ops)
    if counts.ranges - ranges > 1:  # etcd evaluates the compares in a separate transaction
        counts.txns += 1
    _check_ops(store, leases, ops)
    ranges = counts.ranges
    positions = [store.position]
    for op in ops:
        if op.request_range is not None:
            counts.ranges += 1
        elif op.request_put is not None:
            _put(store, op.request_put)
        elif op.request_delete_range is not None:
            _delete_range(store, op.request_delete_range)
        positions.append(store.position)
    if len(ops) > 1 or (counts.ranges > ranges and ops[0].request_range is None):
        counts.txns += 1
    revision = store.commit()
    if budget is None:
        return None
    return start_read(
        store, _txn_response(Reader(store, budget), request, revision, iter(decisions), pairwise(positions))
    )


def apply_put(
    store: Versions, leases: Leases, request: m.PutRequest, budget: SliceBudget | None
) -> m.PutResponse | Unfinished[m.PutResponse] | None:
    """Run and commit a put. Unlike in a transaction, etcd checks the lease before the key."""
    if request.lease:
        leases.check(request.lease)
    if (request.ignore_value or request.ignore_lease) and not store.index.newest(request.key):
        raise ApiError.of(ErrorKind.KEY_NOT_FOUND)
    if request.prev_kv or request.ignore_value or request.ignore_lease:
        store.counts.txns += 1
    before = store.position
    _put(store, request)
    store.commit()
    if budget is None:
        return None
    response = m.PutResponse(m.ResponseHeader(0, 0, store.revision))
    if not request.prev_kv:
        return response
    return start_read(store, _add_previous(Reader(store, budget), response, request.key, before))


def apply_delete_range(
    store: Versions, request: m.DeleteRangeRequest, budget: SliceBudget | None
) -> m.DeleteRangeResponse | Unfinished[m.DeleteRangeResponse] | None:
    """Run and commit a deletion."""
    if request.prev_kv:
        store.counts.txns += 1
    before = store.position
    _delete_range(store, request)
    after = store.position
    store.commit()
    if budget is None:
        return None
    return start_read(store, _delete_response(Reader(store, budget), request, before, after))


def read_txn(
    store: Versions, request: m.TxnRequest, budget: SliceBudget | None = None
) -> m.TxnResponse | Unfinished[m.TxnResponse]:
    """Run a read-only transaction, without going through the log. Raises COMPACTED and FUTURE_REV."""
    return start_read(store, _read_txn(store, request, budget or SliceBudget(store.slice_size)))


def _read_txn(store: Versions, request: m.TxnRequest, budget: SliceBudget) -> Slices[m.TxnResponse]:
    reader = Reader(store, budget)
    revision, position = store.revision, store.position
    succeeded, ranges = True, 0
    for compare in request.compare:
        ranges += 1
        succeeded = yield from _holds_for_range(reader, compare, position)
        if not succeeded:
            break
    store.counts.ranges += ranges
    ops = request.success if succeeded else request.failure
    _check_revisions(store, ops, revision)
    if store.gaps:
        check_gaps(store, ops)
    store.counts.ranges += len(ops)
    if ranges + len(ops) > 1:
        store.counts.txns += 1
    return (yield from _txn_response(reader, request, revision, iter([succeeded]), repeat((position, position))))


def is_read_only(request: m.TxnRequest) -> bool:
    """Return whether both branches contain only ranges. As in etcd, a nested transaction counts as a write."""
    for branch in (request.success, request.failure):
        for op in branch:
            if op.request_range is None:
                return False
    return True


def is_serializable(request: m.TxnRequest) -> bool:
    """Return whether a read-only transaction may be served from local state.

    Only its ranges can ask for that, so comparisons without any range are linearizable. etcd evaluates them locally.
    """
    ranges = [op.request_range for op in (*request.success, *request.failure)]
    return all(one is not None and one.serializable for one in ranges) if ranges else not request.compare


def all_hold(compares: Iterable[m.Compare], kv: m.KeyValue) -> bool:
    """Evaluate comparisons of one existing key."""
    return all(_holds(compare, kv) for compare in compares)


# -- decide


def _decide(store: Versions, request: m.TxnRequest, decisions: list[bool], ops: list[m.RequestOp]) -> None:
    """Append each transaction's outcome to `decisions` and the chosen operations to `ops`, depth first."""
    succeeded = True
    for compare in request.compare:
        store.counts.ranges += 1
        if not _holds_now(store, compare):
            succeeded = False
            break
    decisions.append(succeeded)
    for op in request.success if succeeded else request.failure:
        if op.request_txn is None:
            ops.append(op)
        else:
            _decide(store, op.request_txn, decisions, ops)


def _holds_now(store: Versions, compare: m.Compare) -> bool:
    if compare.range_end:
        store.keys_left -= keys_compared(store, compare)
        budget = SliceBudget(UNLIMITED)
        result = run_to_completion(_holds_for_range(Reader(store, budget), compare, store.position))
        store.keys_left -= (UNLIMITED.size_bytes - budget.size_bytes) // _BYTES_PER_KEY
        return result
    rev = store.index.newest(compare.key)
    if not rev:
        return _holds_for_missing(compare)
    if compare.target == _MOD and (holds := _OPERATORS.get(compare.result)):  # the index has it: no record is read
        return holds(rev >> MAIN_SHIFT, compare.mod_revision or 0)
    record = (compare.target != _VALUE and store.heads.get(rev)) or store.cache.load(rev)
    store.keys_left -= 1 + len(record) // _BYTES_PER_KEY
    return _holds(compare, decode_record(record))


def _holds_for_range(reader: Reader, compare: m.Compare, position: int) -> Slices[bool]:
    key, end = compare.key, end_of(compare.range_end or compare.key + b"\0")
    field, holds = _FIELDS.get(compare.target), _OPERATORS.get(compare.result)
    if field is None or holds is None or tests_existence(compare):  # all existing keys have the same outcome
        is_empty = yield from reader.is_empty(key, end, position)
        return _holds_for_missing(compare) if is_empty else _holds(compare, _EXISTING)
    operands = repeat(getattr(compare, field) or getattr(_ZERO, field))
    result = yield from reader.all_match(
        key, end, position, field, lambda found: all(map(holds, found, operands, strict=False))
    )
    return _holds_for_missing(compare) if result is None else result


def _holds_for_missing(compare: m.Compare) -> bool:
    """Evaluate a comparison for a missing key. Its fields count as zero, and value comparisons always fail."""
    return compare.target != _VALUE and _holds(compare, _ZERO)


def _holds(compare: m.Compare, kv: m.KeyValue) -> bool:
    """Evaluate a comparison. As in etcd, an unknown operator holds and an unknown target compares as equal."""
    field = _FIELDS.get(compare.target)
    holds = _OPERATORS.get(compare.result)
    if holds is None:
        return True
    if field is None:
        return holds(0, 0)
    return holds(getattr(kv, field), getattr(compare, field) or getattr(_ZERO, field))


def _check_ops(store: Versions, leases: Leases, ops: list[m.RequestOp]) -> None:
    """Refuse puts that refer to a missing key or lease, then ranges at unreadable revisions.

    A key is also missing if an earlier operation of the transaction deletes it (which crashes etcd 3.5).
    """
    deleted: KeySpans | None = None
    has_revisions = False
    for op in ops:
        if (put := op.request_put) is not None:
            needs_key = put.ignore_value or put.ignore_lease
            if needs_key and ((deleted is not None and put.key in deleted) or not store.index.newest(put.key)):
                raise ApiError.of(ErrorKind.KEY_NOT_FOUND)
            if put.lease:
                leases.check(put.lease)
        elif op.request_range is not None:
            has_revisions |= op.request_range.revision != 0
        elif (deletion := op.request_delete_range) is not None:
            deleted = deleted or KeySpans()
            deleted.add(deletion.key, end_of(deletion.range_end or deletion.key + b"\0"))
    if has_revisions:
        _check_revisions(store, ops, store.revision)


def _check_revisions(store: Versions, ops: list[m.RequestOp], newest: int) -> None:
    for op in ops:
        if op.request_range is not None and (revision := op.request_range.revision):
            if revision > newest:
                raise ApiError.of(ErrorKind.FUTURE_REV)
            store.check_revision(revision)


# -- write


def _put(store: Versions, request: m.PutRequest) -> None:
    value, lease = request.value, request.lease
    if request.ignore_value or request.ignore_lease:
        store.counts.ranges += 1
        previous = store.load(store.index.newest(request.key))
        if request.ignore_value:
            value = previous.value
        if request.ignore_lease:
            lease = previous.lease
    elif request.prev_kv:
        store.counts.ranges += 1
    store.put(request.key, value, lease)


def _delete_range(store: Versions, request: m.DeleteRangeRequest) -> None:
    if request.prev_kv:
        store.counts.ranges += 1
    store.delete_range(request.key, request.range_end)


# -- respond


def _txn_response(
    reader: Reader, request: m.TxnRequest, revision: int, decisions: Iterator[bool], spans: Iterator[tuple[int, int]]
) -> Slices[m.TxnResponse]:
    """Build the response for the branches that `_decide` chose. `spans` has each operation's start and end."""
    succeeded = next(decisions)
    responses: list[m.ResponseOp] = []
    for op in request.success if succeeded else request.failure:
        response = m.ResponseOp()
        responses.append(response)
        if op.request_txn is not None:
            response.response_txn = yield from _txn_response(reader, op.request_txn, 0, decisions, spans)
            continue
        before, after = next(spans)
        if op.request_range is not None:
            response.response_range = yield from reader.range(op.request_range, before)
        elif op.request_put is not None:
            response.response_put = m.PutResponse(m.ResponseHeader(0, 0, before >> MAIN_SHIFT))
            if op.request_put.prev_kv:
                yield from _add_previous(reader, response.response_put, op.request_put.key, before)
        elif op.request_delete_range is not None:
            response.response_delete_range = yield from _delete_response(reader, op.request_delete_range, before, after)
    return m.TxnResponse(m.ResponseHeader(0, 0, revision), succeeded, responses)


def _add_previous(reader: Reader, response: m.PutResponse, key: bytes, before: int) -> Slices[m.PutResponse]:
    kvs: Any = (yield from reader.range(m.RangeRequest(key), before)).kvs
    if kvs:
        response.prev_kv = kvs[0] if isinstance(kvs, list) else kvs  # encoders accept a `StoredKvs` here too
    return response


def _delete_response(
    reader: Reader, request: m.DeleteRangeRequest, before: int, after: int
) -> Slices[m.DeleteRangeResponse]:
    response = m.DeleteRangeResponse(m.ResponseHeader(0, 0, after - 1 >> MAIN_SHIFT), changes_between(before, after))
    if request.prev_kv and response.deleted:
        response.prev_kvs = (yield from reader.range(m.RangeRequest(request.key, request.range_end), before)).kvs
    return response
