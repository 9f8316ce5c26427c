"""Stateless request validation."""

from random import Random

import pytest

from tests.storage.applying import do
from trioetcd.api import messages as m
from trioetcd.api import proto_codec
from trioetcd.api.errors import ApiError, Code, ErrorKind
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.checks import NESTING_MAX, KeySpans, check_delete_range, check_put, check_range, check_txn
from trioetcd.storage.requests import Proposal, RaftRequest, decode_proposal, encode_proposal


def put(key: bytes = b"k", **more: object) -> m.RequestOp:
    return m.RequestOp(request_put=m.PutRequest(key=key, **more))  # type: ignore[arg-type]  # the fields of the request


def delete(key: bytes, range_end: bytes = b"") -> m.RequestOp:
    return m.RequestOp(request_delete_range=m.DeleteRangeRequest(key=key, range_end=range_end))


def get(key: bytes = b"k") -> m.RequestOp:
    return m.RequestOp(request_range=m.RangeRequest(key=key))


def txn(*success: m.RequestOp, failure: tuple[m.RequestOp, ...] = ()) -> m.TxnRequest:
    return m.TxnRequest(success=list(success), failure=list(failure))


def nested(*success: m.RequestOp, failure: tuple[m.RequestOp, ...] = ()) -> m.RequestOp:
    return m.RequestOp(request_txn=txn(*success, failure=failure))


def refusal(request: m.TxnRequest, max_txn_ops: int = 128) -> ApiError | None:
    try:
        check_txn(request, max_txn_ops)
    except ApiError as error:
        return error
    return None


def test_an_empty_key_is_rejected() -> None:
    empty = ApiError.of(ErrorKind.EMPTY_KEY)
    for check, request in (
        (check_range, m.RangeRequest()),
        (check_put, m.PutRequest()),
        (check_delete_range, m.DeleteRangeRequest(range_end=b"z")),
    ):
        with pytest.raises(ApiError) as caught:
            check(request)  # type: ignore[operator]  # each with its own request
        assert caught.value == empty
    assert refusal(m.TxnRequest(compare=[m.Compare()])) == empty
    assert refusal(txn(put(b""))) == empty


@pytest.mark.parametrize("sort", [{"sort_target": 5}, {"sort_order": 9}, {"sort_order": -1}])
def test_an_unknown_sort_option_is_rejected(sort: dict[str, int]) -> None:
    with pytest.raises(ApiError) as caught:
        check_range(m.RangeRequest(key=b"k", **sort))
    assert caught.value == ApiError(Code.INVALID_ARGUMENT, "etcdserver: invalid sort option")


def test_put_rejects_a_value_if_ignore_value_is_set_and_a_lease_if_ignore_lease_is_set() -> None:
    assert refusal(txn(put(value=b"v", ignore_value=True))) == ApiError.of(ErrorKind.VALUE_PROVIDED)
    assert refusal(txn(put(lease=1, ignore_lease=True))) == ApiError.of(ErrorKind.LEASE_PROVIDED)
    assert refusal(txn(put(ignore_value=True, ignore_lease=True))) is None


def test_an_empty_operation_is_rejected_as_in_etcd() -> None:
    assert refusal(txn(m.RequestOp())) == ApiError.of(ErrorKind.KEY_NOT_FOUND)


def test_nested_transactions_share_the_op_limit() -> None:
    too_many = ApiError.of(ErrorKind.TOO_MANY_OPS)
    assert refusal(txn(*[get()] * 128)) is None
    assert refusal(txn(*[get()] * 129)) == too_many
    assert refusal(txn(nested(get(), get())), 3) is None
    assert refusal(txn(nested(get(), get(), get())), 3) == too_many
    assert refusal(m.TxnRequest(compare=[m.Compare(key=b"k")] * 4), 3) == too_many


@pytest.mark.parametrize(
    ("request_", "is_duplicate"),
    [
        (txn(put(b"a"), put(b"a")), True),
        (txn(put(b"b"), delete(b"a", b"c")), True),
        (txn(put(b"c"), delete(b"a", b"c")), False),
        (txn(delete(b"b"), put(b"b")), True),
        (txn(delete(b"a", b"z"), delete(b"b")), False),
        (txn(put(b"a"), failure=(put(b"a"),)), False),
        (txn(put(b"a"), nested(put(b"a"))), True),
        (txn(nested(put(b"a")), nested(put(b"a"))), True),
        (txn(nested(put(b"a"), failure=(put(b"a"),))), False),
        (txn(nested(put(b"a"), failure=(put(b"a"),)), put(b"a")), True),
        (txn(nested(delete(b"a", b"c")), put(b"b")), True),
        (txn(nested(put(b"b")), delete(b"a", b"c")), True),
        (txn(delete(b"a", b"\0"), put(b"b")), False),  # as in etcd, an open-ended range never counts as overlapping
    ],
)
def test_a_put_that_overlaps_another_write_in_the_same_transaction_branch_is_rejected(
    request_: m.TxnRequest, is_duplicate: bool
) -> None:
    assert refusal(request_) == (ApiError.of(ErrorKind.DUPLICATE_KEY) if is_duplicate else None)


def test_transaction_nesting_is_limited() -> None:
    """A transaction that passes can be written to the log and read back."""
    txn = m.TxnRequest(success=[m.RequestOp(request_put=m.PutRequest(key=b"a"))])
    for _ in range(NESTING_MAX - 1):
        txn = m.TxnRequest(success=[m.RequestOp(request_txn=txn)])
    check_txn(txn)
    (request,) = decode_proposal(encode_proposal(Proposal(1, (RaftRequest(txn),)))).requests
    assert proto_codec.encode(request.op) == proto_codec.encode(txn)  # `==` needs more stack than the codecs
    (response,) = do(StateMachine.open(engine=MemoryEngine()), txn)
    assert response.header.revision == 2
    with pytest.raises(ApiError, match="too many operations"):
        check_txn(m.TxnRequest(failure=[m.RequestOp(request_txn=txn)]))


def test_key_spans_contain_the_keys_of_all_added_ranges() -> None:
    random = Random(1)
    keys = [bytes([number]) for number in range(15)]
    for _ in range(200):
        ranges = [(random.choice(keys), random.choice([None, *keys])) for _ in range(random.randrange(6))]
        spans, other = KeySpans(), KeySpans()
        for start, end in ranges:
            random.choice([spans, other]).add(start, end)
        spans.update(other)
        for key in keys:
            assert (key in spans) == any(start <= key < (end or b"z") for start, end in ranges)
