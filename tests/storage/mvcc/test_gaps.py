"""A store with gaps refuses the skipped revisions, and serves the history on both sides of them."""

import pytest

from tests.simulation.state_checks import copy_of
from tests.storage.mvcc.watching import World, drain, put, watch
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError
from trioetcd.scheduling.slicing import run_to_completion
from trioetcd.storage.internal_ops import RevisionsSkipped
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.txn import read_txn
from trioetcd.storage.mvcc.usage import measure_history

R = 4
B = R + 1_000_000_000
SKIPPED = [R + 1, R + 2, B - 1]


@pytest.fixture
def world():
    """The key `a` changes at revisions 2 to R, and again at B + 1 and B + 2."""
    world = World()
    world.do(*(put(b"a", b"old %d" % number) for number in range(2, R + 1)))
    world.do(RevisionsSkipped())
    world.do(put(b"a", b"new 1"), put(b"a", b"new 2"))
    return world


def read(revision):
    return m.RangeRequest(key=b"\0", range_end=b"\0", revision=revision)


def catch_up(world, stream, limit=1000):
    while run_to_completion(world.hub.catch_up_slices(limit)):
        pass
    return [one for one in drain(stream) if not one.created]


def test_the_revisions_around_a_gap_are_readable(world):
    values = [[kv.value for kv in world.machine.store.range(read(one)).kvs] for one in (2, R, B, B + 1, 0)]
    assert values == [[b"old 2"], [b"old 4"], [b"old 4"], [b"new 1"], [b"new 2"]]


@pytest.mark.parametrize("revision", SKIPPED)
def test_a_skipped_revision_is_compacted_also_after_a_restart(world, revision):
    txn = m.TxnRequest(success=[m.RequestOp(request_range=read(revision))])
    for store in (world.machine.store, StateMachine.open(engine=copy_of(world.machine.engine)).store):
        with pytest.raises(ApiError, match="compacted"):
            store.range(read(revision))
        with pytest.raises(ApiError, match="compacted"):
            read_txn(store, txn)
        with pytest.raises(ApiError, match="compacted"):
            store.hash_kv(revision)


def test_apply_ignores_the_gaps_as_the_previous_release_does(world):
    txn = m.TxnRequest(success=[m.RequestOp(request_range=read(R + 1)), m.RequestOp(request_put=put(b"b"))])
    assert not any(isinstance(one, ApiError) for one in world.do(txn, m.CompactionRequest(revision=R + 2)))
    assert world.machine.store.gaps == (range(R + 1, B),)


@pytest.mark.parametrize("revision", SKIPPED)
def test_a_watch_from_a_skipped_revision_is_canceled(world, revision):
    (stream := world.stream()).create(watch(key=b"a", start_revision=revision))
    (response,) = catch_up(world, stream)
    assert (response.canceled, response.compact_revision, response.events) == (True, B, ())
    assert f"skipped revisions {R + 1} to {B - 1}" in response.cancel_reason


@pytest.mark.parametrize("limit", [1, 2, 3, 1000])
@pytest.mark.parametrize("start", [1, R, B])
def test_a_replay_crosses_gaps_and_no_header_makes_a_client_resume_in_one(world, start, limit):
    world.do(RevisionsSkipped(), RevisionsSkipped(), put(b"a"))
    (stream := world.stream()).create(watch(key=b"\0", range_end=b"\0", start_revision=start, prev_kv=True))
    responses = catch_up(world, stream, limit)
    events = [event.message(with_prev=True) for one in responses for event in one.events]
    assert events == [one for one in world.history if one.kv.key and one.kv.mod_revision >= start]
    assert not any(world.machine.store.gaps.around(one.revision + 1) for one in responses)


@pytest.mark.parametrize("start", [0, B + 5])
def test_a_watcher_that_waits_where_a_gap_appears_is_canceled(world, start):
    (stream := world.stream()).create(watch(key=b"a", start_revision=start))
    world.do(RevisionsSkipped())
    assert [one.compact_revision for one in catch_up(world, stream)] == [B + 2 + 1_000_000_000]


@pytest.mark.parametrize(("compacted", "count"), [(R, 1), (B, 0), (B + 1, 0)])
def test_a_gap_lasts_until_a_compaction_reaches_its_end(world, compacted, count):
    world.compact(compacted)
    restarted = StateMachine.open(engine=copy_of(world.machine.engine))
    assert len(world.machine.store.gaps) == len(restarted.store.gaps) == count
    assert restarted.digest() == world.machine.digest()


def test_a_gap_can_follow_a_bump():
    store = (world := World()).machine.store
    store.skip_revisions(10)
    world.do(RevisionsSkipped())
    assert StateMachine.open(engine=copy_of(world.machine.engine)).store.gaps == (range(12, 1_000_000_011),)


def test_a_compaction_for_space_keeps_as_much_history_as_without_the_gap(world):
    history = run_to_completion(measure_history(world.machine.store))
    found = {history.find_revision(wanted)[0] for wanted in range(1, history.size_bytes + 1)}
    assert sorted(found) == [3, R, B, B + 1, B + 2]
