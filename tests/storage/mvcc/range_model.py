"""Random writes and ranges, and a simple model of the range reader."""

import math
from dataclasses import replace
from random import Random

from tests.storage.applying import do
from trioetcd.api import messages as m
from trioetcd.api.large_responses import proto_slices
from trioetcd.scheduling.slicing import run_to_completion
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc import go_sort
from trioetcd.storage.mvcc.records import decode_record

BOUNDS = ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision")


def change(machine: StateMachine, random: Random) -> None:
    """Apply one random client request, and advance compaction."""
    key = b"k%02d" % random.randrange(60)
    if random.random() < 0.3:
        do(machine, m.DeleteRangeRequest(key=key, range_end=random.choice([b"", key + b"\0", b"k%02d" % 60])))
    else:
        puts = [m.PutRequest(key=b"k%02d" % number, value=b"%d" % random.randrange(4)) for number in range(3)]
        puts.append(m.PutRequest(key=key, value=b"%d" % random.randrange(4)))
        do(
            machine,
            m.TxnRequest(success=[m.RequestOp(request_put=put) for put in {put.key: put for put in puts}.values()]),
        )
    if random.random() < 0.1 and machine.store.revision > machine.store.compact_revision:
        do(
            machine,
            m.CompactionRequest(revision=random.randint(machine.store.compact_revision + 1, machine.store.revision)),
        )
    machine.store.compaction.run_slice(random.randint(1, 5))


def random_range(machine: StateMachine, random: Random) -> m.RangeRequest:
    store = machine.store
    revisions = range(max(store.compact_revision, 1), store.revision + 1)
    request = m.RangeRequest(
        key=random.choice([b"\0", b"k", b"k10"]),
        range_end=random.choice([b"\0", b"l", b"k50"]),
        limit=random.choice([-1, 0, 1, 2, 7, 100]),
        revision=random.choice([0, random.choice(revisions)]),
        sort_order=random.choice(list(m.SortOrder)),
        sort_target=random.choice(list(m.SortTarget)),
        keys_only=random.random() < 0.2,
        count_only=random.random() < 0.1,
    )
    for bound in BOUNDS:
        if random.random() < 0.15:
            setattr(request, bound, random.choice([-1, *revisions]))
    return request


def protobuf(response: object) -> bytes:
    return b"".join(run_to_completion(proto_slices(response, 1 << 30))[1])


def model(machine: StateMachine, request: m.RangeRequest) -> m.RangeResponse:
    """Compute a response from the engine's records, without the index."""
    history = (decode_record(raw) for _, raw in machine.store.records(0, request.revision or machine.store.revision))
    state = sorted({kv.key: kv for kv in history}.items())
    end = request.range_end.replace(b"\0", b"\xff")
    kvs = [kv for key, kv in state if kv.version and request.key <= key < end]
    count = len(kvs)
    if request.count_only:
        return m.RangeResponse(count=count)
    if any(bounds := [getattr(request, bound) for bound in BOUNDS]):
        min_mod, max_mod, min_create, max_create = bounds
        kvs = [kv for kv in kvs if min_mod <= kv.mod_revision <= (max_mod or math.inf)]
        kvs = [kv for kv in kvs if min_create <= kv.create_revision <= (max_create or math.inf)]
    elif request.limit > 0 and request.sort_order == m.SortOrder.NONE:
        kvs = kvs[: request.limit + 1]
    field = ("key", "version", "create_revision", "mod_revision", "value")[request.sort_target]
    kvs = go_sort.go_sorted(
        kvs, key=lambda kv: getattr(kv, field), descending=request.sort_order == m.SortOrder.DESCEND
    )
    if request.keys_only:
        kvs = [replace(kv, value=b"") for kv in kvs]
    more = 0 < request.limit < len(kvs)
    return m.RangeResponse(None, kvs[: request.limit] if more else kvs, more, count)
