"""Helpers that apply requests to a state machine as log entries."""

from typing import Any

from trioetcd.api import messages as m
from trioetcd.scheduling.slicing import complete
from trioetcd.storage.machine import Committed, StateMachine
from trioetcd.storage.mvcc.reader import StoredKvs
from trioetcd.storage.requests import Proposal, RaftRequest, decode_proposal, encode_proposal


def entry(machine: StateMachine, *ops: object, term: int = 1) -> Committed:
    """Build the machine's next entry by encoding and decoding it. An operation may be a `RaftRequest`."""
    index = machine.applied.index + 1
    requests = tuple(op if isinstance(op, RaftRequest) else RaftRequest(op) for op in ops)
    return Committed(index, term, decode_proposal(encode_proposal(Proposal(index, requests))))


def do(machine: StateMachine, *ops: object, term: int = 1) -> list[Any]:
    """Apply requests as one entry, and return their results."""
    results: list[Any] = []
    machine.apply([entry(machine, *ops, term=term)], on_results=lambda _, found: results.extend(found))
    return [*map(finish, results)]


def finish(result: Any) -> Any:
    """Complete a result, and load the key-value pairs that would be read while it is sent."""
    response = complete(result)
    match response:
        case m.RangeResponse():
            response.kvs = list(response.kvs)
        case m.DeleteRangeResponse():
            response.prev_kvs = list(response.prev_kvs)
        case m.PutResponse(prev_kv=StoredKvs()):
            (response.prev_kv,) = response.prev_kv
        case m.TxnResponse():
            for op in response.responses:
                finish(op.response)
    return response


def txn(*requests: Any, compare: tuple[m.Compare, ...] = ()) -> m.TxnRequest:
    kinds = (m.RangeRequest, m.PutRequest, m.DeleteRangeRequest, m.TxnRequest)
    ops = [m.RequestOp(*(one if isinstance(one, kind) else None for kind in kinds)) for one in requests]
    return m.TxnRequest(list(compare), ops)
