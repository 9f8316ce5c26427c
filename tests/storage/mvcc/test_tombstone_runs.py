"""A large deletion delays only the watchers of its keys."""

import sys

import pytest

from tests.storage.applying import do, entry, txn
from tests.storage.mvcc.watching import delete, drain, put, watch
from trioetcd.api import messages as m
from trioetcd.scheduling.slicing import SliceSize, run_to_completion
from trioetcd.storage.engine.errors import EngineDamage
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc import tombstone_runs, watch_hub
from trioetcd.storage.mvcc.unsynced import LANES
from trioetcd.storage.mvcc.watch_stream import WatchStream

KEYS = [b"%s/%d" % (folder, number) for folder in (b"a", b"z") for number in range(5)]
REVOCATION = m.LeaseRevokeRequest(ID=1)


class Member:
    """Has `KEYS` at revision 2, on one lease. Its engine gets a large deletion only in `write`."""

    def __init__(self):
        self.machine = StateMachine.open(engine=MemoryEngine(), slice_size=SliceSize(3, 2, 2, 1, 1))
        self.hub = self.machine.watch_hub
        do(self.machine, m.LeaseGrantRequest(ID=1, TTL=60), txn(*(put(key, lease=1) for key in KEYS)))

    def delete(self, request):
        list(self.machine.apply_in_slices(entry(self.machine, request)))
        assert self.machine.store.pending_deletions

    def writing(self):
        for write in self.machine.write_behind():
            yield
            if write is not None:
                write()
                yield

    def write(self):
        list(self.writing())

    def watch(self, key, range_end=b"", **fields):
        stream = WatchStream(self.hub, lambda: None)
        stream.create(watch(key=key, range_end=range_end, **fields))
        return stream

    def receive(self, stream, lanes=LANES):
        """Return the stream's new events, each as its key and revision."""
        while any([*(run_to_completion(self.hub.catch_up_slices(lane=lane)) for lane in (*lanes, *lanes))]):
            continue
        return [(event.kv.key, event.mod_revision) for delivery in drain(stream) for event in delivery.events]


def test_a_watcher_between_the_deleted_keys_is_served_at_every_step_of_the_write():
    member = Member()
    member.delete(REVOCATION)
    expected = []
    for _ in member.writing():
        if len(expected) < 30:  # steady writes would prolong the deletion
            do(member.machine, put(b"m"))
            expected.append((b"m", member.machine.store.revision))
        assert member.receive(member.watch(b"m", b"n", start_revision=2)) == expected
        assert not member.hub.has_unsynced
    assert len(expected) == 30


def test_the_other_changes_of_the_deletions_revision_are_delivered():
    member = Member()
    member.delete(txn(put(b"m1"), delete(b"a", b"b"), put(b"m2"), delete(b"z", b"\0"), put(b"m3")))
    assert member.receive(member.watch(b"m", b"n", start_revision=3)) == [(b"m1", 3), (b"m2", 3), (b"m3", 3)]


def test_a_watcher_of_deleted_keys_gets_its_earlier_events_and_holds_back_no_other():
    member = Member()
    member.delete(delete(b"a", b"b"))
    do(member.machine, put(b"z/4"))
    member.delete(delete(b"z/", b"z/4"))
    do(member.machine, put(b"z/4"))
    waiting, passing = member.watch(b"z/3", b"\0", start_revision=2), member.watch(b"z/4", start_revision=2)
    assert member.receive(passing) == [(b"z/4", 2), (b"z/4", 4), (b"z/4", 6)]
    assert member.receive(waiting) == [(b"z/3", 2), (b"z/4", 2), (b"z/4", 4)]
    member.write()
    assert member.receive(waiting) == [(b"z/3", 5), (b"z/4", 6)]


@pytest.mark.parametrize("start_revision", [0, 3])
def test_a_watcher_that_ignores_deletions_does_not_wait(start_revision):
    member, options = Member(), {"filters": [m.FilterType.NODELETE], "start_revision": start_revision}
    stream = None if start_revision else member.watch(b"a", b"b", **options)
    member.delete(REVOCATION)
    do(member.machine, put(b"a/0"))
    assert member.receive(stream or member.watch(b"a", b"b", **options)) == [(b"a/0", 4)]


def test_another_watcher_does_not_wait_for_the_replay_of_the_deletion(monkeypatch):
    monkeypatch.setattr(watch_hub, "_CHANGES_PER_SLICE", 1)
    member = Member()
    deleted = member.watch(b"a", b"b")
    member.delete(delete(b"a", b"b"))
    do(member.machine, put(b"m"))
    member.write()
    replays = {lane: member.hub.catch_up_slices(lane=lane) for lane in LANES}
    idle = [lane for lane, replay in replays.items() if next(replay, "done") == "done"]
    assert member.receive(member.watch(b"m", start_revision=3), idle) == [(b"m", 4)]
    assert member.receive(deleted, idle) == []
    for replay in replays.values():
        list(replay)
    assert member.receive(deleted) == [(key, 3) for key in KEYS[:5]]


def test_a_replay_does_not_read_a_written_deletion_of_other_keys(monkeypatch):
    member, read = Member(), []
    member.delete(delete(b"a", b"b"))
    do(member.machine, put(b"m"))
    member.write()
    monkeypatch.setattr(watch_hub, "read_head", lambda raw, head=watch_hub.read_head: read.append(raw) or head(raw))
    assert member.receive(member.watch(b"m", start_revision=3)) == [(b"m", 4)]
    assert len(read) == 1


def test_a_replay_that_skips_a_deletion_still_notices_a_lost_record():
    member = Member()
    do(member.machine, put(b"m"))
    ((key, _),) = member.machine.store.records(3, 3)
    member.machine.engine.write([(key, None)])
    member.delete(REVOCATION)
    with pytest.raises(EngineDamage, match="revisions 3 to 4 have 10 records instead of 11"):
        member.receive(member.watch(b"m", start_revision=3))


def test_written_deletions_keep_few_runs_and_only_the_bounds_of_their_keys(monkeypatch):
    monkeypatch.setattr(tombstone_runs, "_WRITTEN_MAX", 1)
    member = Member()
    member.delete(delete(b"a/", b"a/3"))
    member.delete(REVOCATION)
    runs = member.machine.store.tombstone_runs
    assert [run.may_touch(b"m", b"n") for run in runs.between(0, sys.maxsize)] == [False, False]
    member.write()
    assert [(run.main, run.may_touch(b"m", b"n")) for run in runs.between(0, sys.maxsize)] == [(4, True)]
    assert member.receive(member.watch(b"a/2", b"a/4", start_revision=3)) == [(b"a/2", 3), (b"a/3", 4)]
