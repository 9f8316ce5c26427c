"""Background work finishes even if traffic never pauses."""

from collections import Counter

import pytest
import trio

from tests.storage.applying import do, entry
from tests.storage.mvcc.watching import drain
from trioetcd.api import messages as m
from trioetcd.log import null_logger
from trioetcd.metrics import Durations
from trioetcd.node.compaction.compactor import PAUSE_SECONDS, Compactor
from trioetcd.scheduling.slicing import SliceSize, run_to_completion
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc import watch_hub
from trioetcd.storage.mvcc.watch_stream import WatchStream

PUT = m.PutRequest(key=b"k", value=b"v")


class Crowd:
    """More watchers of one key than can be served between two writes, so that some always lag."""

    def __init__(self, machine, count=9):
        self.machine = machine
        self.stream = WatchStream(machine.watch_hub, lambda: None)
        self.events = Counter()  # by watch ID
        for _ in range(count):
            self.stream.create(m.WatchCreateRequest(key=PUT.key, prev_kv=True))

    def write(self):
        do(self.machine, PUT)
        run_to_completion(self.machine.watch_hub.catch_up_slices())
        for delivery in drain(self.stream):
            assert not delivery.canceled
            assert all(event.prev_kv for event in delivery.events if event.kv.version > 1)
            self.events[delivery.watch_id] += len(delivery.events)


@pytest.fixture
def machine(monkeypatch):
    monkeypatch.setattr(watch_hub, "_NOTIFIED_INLINE_MAX", 1)
    monkeypatch.setattr(watch_hub, "_WATCHERS_PER_SLICE", 2)
    machine = StateMachine.open(engine=MemoryEngine(), slice_size=SliceSize(keys=2, deletions=2))
    do(machine, *(m.PutRequest(key=b"old/%d" % number) for number in range(20)))
    return machine


@pytest.mark.parametrize("is_repeated", [False, True], ids=["one compaction", "a compaction after every write"])
@pytest.mark.parametrize("watchers", [0, 9])
async def test_a_compaction_finishes_under_steady_traffic(autojump_clock, nursery, machine, watchers, is_repeated):
    compactor = Compactor(
        machine=machine,
        durations=Durations(),
        wall_seconds=trio.current_time,
        log=null_logger(),
        is_urgent=lambda: False,
    )
    await nursery.start(compactor.run)
    crowd = Crowd(machine, watchers)
    for number in range(400):
        crowd.write()
        if is_repeated or not number:
            do(machine, m.CompactionRequest(revision=machine.store.revision))
            compactor.wake()
        await trio.sleep(2 * PAUSE_SECONDS)
    assert machine.store.compaction.finished_revision >= machine.store.compact_revision // (2 if is_repeated else 1)


def test_a_watcher_that_starts_at_an_old_revision_catches_up(machine):
    crowd = Crowd(machine)
    crowd.write()
    crowd.stream.create(m.WatchCreateRequest(key=b"old/", range_end=b"old0", start_revision=1, watch_id=100))
    for _ in range(20):
        crowd.write()
    assert crowd.events[100] == 20


def test_every_lagging_watcher_makes_progress(machine):
    """No watcher becomes synced here, because each turn replays only as many changes as are written meanwhile."""
    crowd = Crowd(machine)
    for _ in range(20):
        do(machine, PUT, PUT)
        run_to_completion(machine.watch_hub.catch_up_slices(limit=1))
    served = {delivery.watch_id for delivery in drain(crowd.stream) if delivery.events}
    assert served == set(range(9))


def test_a_large_deletion_finishes_under_steady_traffic(machine):
    """Until the deletion finishes, compaction is paused and no snapshot can be taken."""
    list(machine.apply_in_slices(entry(machine, m.DeleteRangeRequest(key=b"old/", range_end=b"old0"))))
    for number, write in enumerate(machine.write_behind()):
        assert number < 200
        if write is not None:
            write()
            do(machine, *[PUT] * 5)
    assert machine.is_written
    assert StateMachine.open(engine=machine.engine).digest() == machine.digest()
