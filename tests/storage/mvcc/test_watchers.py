"""Watchers give etcd's responses, and keep its guarantees with slow readers and compactions."""

from collections.abc import Generator, Sequence
from itertools import chain, islice
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.harness.watch_checks import WatchRecord, check_watch
from tests.storage.mvcc.watching import World, delete, drain, put, responses_in, watch
from trioetcd.api import messages as m
from trioetcd.scheduling.slicing import run_to_completion
from trioetcd.storage.mvcc.watch_stream import WatchDelivery, WatchStream, split_delivery


def keys_of(delivery: WatchDelivery) -> list[tuple[int, bytes]]:
    return [(event.mod_revision, event.kv.key) for event in delivery.events]


def test_automatic_watch_ids_start_at_zero_and_skip_ids_chosen_by_the_client() -> None:
    world = World()
    stream = world.stream()
    for watch_id in (1, 0, 0, -1):
        stream.create(watch(key=b"k", watch_id=watch_id))
    stream.cancel(0)
    stream.create(watch(key=b"k"))
    assert [(one.watch_id, one.created, one.canceled) for one in drain(stream)] == [
        (1, True, False),
        (0, True, False),
        (2, True, False),
        (-1, True, False),
        (0, False, True),
        (3, True, False),
    ]


def test_an_invalid_watch_is_canceled_with_id_minus_one() -> None:
    stream = World().stream()
    stream.create(watch(key=b"z", range_end=b"a"))
    stream.create(watch(key=b"k", watch_id=7))
    stream.create(watch(key=b"k", watch_id=7))
    empty, fine, double = drain(stream)
    assert (empty.watch_id, empty.created, empty.canceled) == (-1, True, True)
    assert empty.cancel_reason == "mvcc: watcher range is empty"
    assert (fine.watch_id, fine.canceled) == (7, False)
    assert (double.watch_id, double.created, double.canceled) == (-1, True, True)
    assert double.cancel_reason == "mvcc: duplicate watch ID provided on the WatchStream"


def test_a_watch_from_a_negative_revision_is_refused() -> None:
    stream = World().stream()
    stream.create(watch(key=b"k", start_revision=-1))
    (refused,) = drain(stream)
    assert (refused.watch_id, refused.created, refused.canceled) == (-1, True, True)
    assert refused.cancel_reason == "etcdserver: mvcc: required revision has been compacted"


def test_canceling_an_unknown_id_sends_no_response() -> None:
    stream = World().stream()
    stream.cancel(55)
    assert stream.take() is None


def test_the_events_of_a_transaction_arrive_in_one_watch_response() -> None:
    world = World()
    stream = world.stream()
    stream.create(watch(key=b"m", range_end=b"n"))
    ops = [m.RequestOp(request_put=put(b"m%d" % number)) for number in range(3)]
    world.do(m.TxnRequest(success=ops))
    _, delivery = drain(stream)
    assert keys_of(delivery) == [(2, b"m0"), (2, b"m1"), (2, b"m2")]
    assert delivery.revision == 2


def test_filters_and_prev_kv_are_applied() -> None:
    world = World()
    stream = world.stream()
    stream.create(watch(key=b"k", filters=[m.FilterType.NOPUT], prev_kv=True))
    stream.create(watch(key=b"k", filters=[m.FilterType.NODELETE], prev_kv=True))
    world.do(put(b"k", b"1"))
    world.do(put(b"k", b"2"))
    world.do(delete(b"k"))
    told = [one.response(m.ResponseHeader()) for one in drain(stream)[2:]]
    assert [(one.watch_id, one.events[0].type) for one in told] == [(1, 0), (1, 0), (0, 1)]
    previous = [one.events[0].prev_kv and one.events[0].prev_kv.value for one in told]
    assert previous == [None, b"1", b"2"]


def test_all_watchers_share_one_event_object() -> None:
    world = World()
    streams = [world.stream(), world.stream()]
    for stream in streams:
        stream.create(watch(key=b"k"))
        stream.create(watch(key=b"a", range_end=b"\0"))
    world.do(put(b"k"))
    events = {id(one.events[0]) for stream in streams for one in drain(stream)[1:] if one.events}
    assert len(events) == 1


def test_a_watch_from_a_past_revision_replays_events_from_the_store() -> None:
    world = World()
    world.do(put(b"k", b"1"))
    world.do(put(b"x"))
    world.do(delete(b"k"))
    stream = world.stream()
    stream.create(watch(key=b"k", start_revision=2, prev_kv=True))
    assert world.hub.has_unsynced
    assert not run_to_completion(world.hub.catch_up_slices())
    created, past = drain(stream)
    assert created.created
    assert keys_of(past) == [(2, b"k"), (4, b"k")]
    assert past.events[1].prev_kv == m.KeyValue(b"k", 2, 2, 1, b"1", 0)
    world.do(put(b"k"))
    assert keys_of(drain(stream)[0]) == [(5, b"k")]


def test_a_future_start_revision_skips_earlier_events() -> None:
    world = World()
    stream = world.stream()
    stream.create(watch(key=b"k", start_revision=4, progress_notify=True))
    stream.request_progress()
    for _ in range(2):
        world.do(put(b"k"))
        stream.notify_progress()
    assert [one.created for one in drain(stream)] == [True, False]  # the progress request is answered at revision 3
    world.do(put(b"k"))
    assert keys_of(drain(stream)[0]) == [(4, b"k")]


def test_a_compacted_start_revision_cancels_the_watch_with_the_compact_revision() -> None:
    world = World()
    for _ in range(4):
        world.do(put(b"k"))
    world.compact(4)
    stream = world.stream()
    stream.create(watch(key=b"k", start_revision=3))
    stream.create(watch(key=b"k", start_revision=4))
    run_to_completion(world.hub.catch_up_slices())
    deliveries = drain(stream)
    assert [one.canceled for one in deliveries] == [False, False, True, False]
    assert (deliveries[2].watch_id, deliveries[2].compact_revision, deliveries[2].revision) == (0, 4, 0)
    assert keys_of(deliveries[3]) == [(4, b"k"), (5, b"k")]
    assert stream.watcher_count == 1


@pytest.mark.parametrize(("revision", "waits"), [(3, False), (4, True)])
def test_a_compaction_waits_only_for_watchers_that_need_its_history(
    monkeypatch: pytest.MonkeyPatch, revision: int, waits: bool
) -> None:
    monkeypatch.setattr("trioetcd.storage.mvcc.watch_hub._NOTIFIED_INLINE_MAX", 0)
    world = World()
    world.do(put(b"a"))
    world.do(put(b"a"))
    world.stream().create(m.WatchCreateRequest(key=b"a"))
    world.do(put(b"a"))  # revision 4, which the watcher has yet to read from the store
    world.do(m.CompactionRequest(revision=revision))
    assert world.machine.store.compaction.run_slice() == waits


def test_the_id_of_a_compacted_watch_stays_in_use_until_the_client_cancels_the_watch() -> None:
    world = World()
    for _ in range(4):
        world.do(put(b"a"))
    world.compact(4)
    stream = world.stream()
    stream.create(watch(key=b"a", start_revision=2, watch_id=1))
    run_to_completion(world.hub.catch_up_slices(100))
    drain(stream)
    stream.create(watch(key=b"a", watch_id=1))
    assert drain(stream)[0].cancel_reason == "mvcc: duplicate watch ID provided on the WatchStream"
    stream.cancel(1)
    stream.cancel(1)
    assert [(delivery.watch_id, delivery.canceled) for delivery in drain(stream)] == [(1, True)]
    stream.create(watch(key=b"a", watch_id=1))
    assert drain(stream)[0].cancel_reason == ""


def test_a_watch_from_the_compact_revision_gets_the_delete_event_at_that_revision() -> None:
    world = World()
    world.do(put(b"k"))
    world.do(delete(b"k"))
    world.do(put(b"other"))
    world.compact(3)
    world.machine.reload(world.machine._engine)  # as after a restart
    stream = world.stream()
    stream.create(watch(key=b"k", start_revision=3))
    run_to_completion(world.hub.catch_up_slices())
    assert keys_of(drain(stream)[1]) == [(3, b"k")]


def test_a_progress_request_is_answered_only_once_all_watchers_are_synced() -> None:
    world = World()
    stream = world.stream()
    stream.request_progress()
    assert drain(stream) == [WatchDelivery(-1, 1)]
    world.do(put(b"k"))
    stream.create(watch(key=b"k", start_revision=1))
    stream.request_progress()
    assert [one.created for one in drain(stream)] == [True]
    run_to_completion(world.hub.catch_up_slices())
    events, progress = drain(stream)
    assert keys_of(events) == [(2, b"k")]
    assert progress == WatchDelivery(-1, 2)


def test_only_idle_watchers_get_periodic_progress_notifications() -> None:
    world = World()
    stream = world.stream()
    stream.create(watch(key=b"a", progress_notify=True))
    stream.create(watch(key=b"b", progress_notify=True))
    stream.create(watch(key=b"c"))
    drain(stream)
    world.do(put(b"a"))
    drain(stream)
    stream.notify_progress()
    assert drain(stream) == [WatchDelivery(1, 2)]
    stream.notify_progress()
    assert drain(stream) == [WatchDelivery(0, 2), WatchDelivery(1, 2)]


def test_a_slow_reader_has_a_bounded_queue_and_misses_no_event() -> None:
    world = World()
    stream = world.stream(events_max=10)
    woken = []
    world.hub.set_listener(SimpleNamespace(note_lagging_watcher=lambda: woken.append(True)))
    stream.create(watch(key=b"k"))
    for _ in range(100):
        world.do(put(b"k"))
    assert world.hub.has_unsynced
    assert not run_to_completion(world.hub.catch_up_slices())
    revisions = []
    while True:
        deliveries = drain(stream)
        assert len(deliveries) <= 10
        revisions += [event.mod_revision for one in deliveries for event in one.events]
        if not world.hub.has_unsynced:
            break
        run_to_completion(world.hub.catch_up_slices(4))
    assert revisions == list(range(2, 102))
    assert woken


def test_an_unsynced_watcher_gets_its_missed_events_in_one_response_built_incrementally() -> None:
    """etcd sends up to 1000 revisions in one response."""
    for count, value in ((10, b"x" * (1 << 20)), (1000, b"v")):
        world = World()
        for _ in range(count):
            world.do(put(b"k", value))
        stream = world.stream()
        stream.create(watch(key=b"k", start_revision=1))
        steps = len(list(world.hub.catch_up_slices()))
        _, missed = drain(stream)
        assert len(missed.events) == count
        assert steps > 1
        assert not world.hub.has_unsynced


def test_the_queue_of_a_watch_stream_has_a_byte_limit() -> None:
    world = World()
    stream = world.stream(bytes_max=10_000)
    stream.create(watch(key=b"k", prev_kv=True))
    for _ in range(10):
        world.do(put(b"k", b"x" * 4000))
    # The created response, a 4 kB event, and an 8 kB event that includes the previous value.
    assert len(drain(stream)) == 3
    assert world.hub.has_unsynced


def test_a_closed_stream_leaves_no_watchers_behind() -> None:
    world = World()
    stream = world.stream()
    stream.create(watch(key=b"k"))
    stream.create(watch(key=b"a", range_end=b"z"))
    stream.create(watch(key=b"a", range_end=b"\0", start_revision=1))
    assert world.hub.status()[:3] == (1, 3, 1)
    stream.close()
    assert world.hub.status()[:4] == (0, 0, 0, 0)
    world.do(put(b"k"))
    assert stream.take() is None


def test_a_watch_misses_no_event_when_a_snapshot_is_installed() -> None:
    world = World()
    stream = world.stream()
    stream.create(watch(key=b"k"))
    world.do(put(b"k"))
    other = World()
    for _ in range(5):
        other.do(put(b"k"))
    world.machine.reload(other.machine._engine)  # the state of a member that is ahead
    run_to_completion(world.hub.catch_up_slices())
    told = [pair for one in drain(stream) for pair in keys_of(one)]
    assert [revision for revision, _ in told] == [2, 3, 4, 5, 6]


def test_large_responses_are_fragmented() -> None:
    world = World()
    stream = world.stream()
    stream.create(watch(key=b"f", range_end=b"g", fragment=True))
    ops = [m.RequestOp(request_put=put(b"f%d" % number, b"x" * 700)) for number in range(4)]
    world.do(m.TxnRequest(success=ops))
    _, delivery = drain(stream)
    pieces = list(split_delivery(delivery, 2000, lambda one: one.size_bytes))
    assert [(len(piece.events), piece.fragment) for piece in pieces] == [(2, True), (2, False)]
    assert list(split_delivery(delivery, 20000, lambda one: one.size_bytes)) == [delivery]
    whole = delivery._replace(may_split=False)
    assert list(split_delivery(whole, 20, lambda one: one.size_bytes)) == [whole]


KEYS = [b"a", b"b", b"c", b"d"]
ENDS = [b"", b"c", b"d", b"\0"]

steps = st.lists(
    st.one_of(
        st.tuples(st.just("put"), st.lists(st.sampled_from(KEYS), min_size=1, max_size=4, unique=True)),
        st.tuples(st.just("batch"), st.lists(st.sampled_from(KEYS), min_size=2, max_size=6)),
        st.tuples(st.just("delete"), st.sampled_from(KEYS), st.sampled_from(ENDS)),
        st.tuples(
            st.just("watch"),
            st.integers(0, 2),
            st.sampled_from(KEYS),
            st.sampled_from(ENDS),
            st.integers(-6, 4),
            st.lists(st.sampled_from([0, 1]), max_size=1),
            st.booleans(),
        ),
        st.tuples(st.just("cancel"), st.integers(0, 2), st.integers(0, 3)),
        st.tuples(st.just("read"), st.integers(0, 2), st.integers(1, 5)),
        st.tuples(st.just("progress"), st.integers(0, 2)),
        st.tuples(st.just("notify"), st.integers(0, 2)),
        st.tuples(st.just("catch up"), st.integers(1, 4)),
        st.tuples(st.just("replace all"), st.sampled_from(KEYS), st.booleans()),
        st.tuples(st.just("compact"), st.integers(0, 3)),
        st.tuples(st.just("reload")),
    ),
    min_size=5,
    max_size=60,
)


class Reader:
    """A client that records its responses, by watcher."""

    def __init__(self, world: World) -> None:
        self.stream = world.stream(events_max=3)
        self.asked: list[m.WatchCreateRequest] = []
        self.records: dict[int, WatchRecord] = {}
        self.done: list[WatchRecord] = []
        self.left_behind: set[int] = set()  # as in etcd, the client can still cancel it and gets a response

    def read(self, world: World, count: int) -> None:
        for delivery in chain.from_iterable(map(responses_in, islice(iter(self.stream.take, None), count))):
            response = delivery.response(m.ResponseHeader())
            if response.created:
                request = self.asked.pop(0)
                if not response.canceled:
                    self.records[response.watch_id] = WatchRecord(request=request, created_revision=delivery.revision)
                continue
            for watch_id, record in self.records.items():
                if response.watch_id in (watch_id, -1):
                    record.responses.append(response)
            if response.canceled and response.watch_id in self.left_behind:
                self.left_behind.remove(response.watch_id)
            elif response.canceled:
                self.done.append(self.records.pop(response.watch_id))
                if response.compact_revision:
                    self.left_behind.add(response.watch_id)


@settings(max_examples=300, deadline=None)
@given(steps)
def test_watch_guarantees_hold_with_slow_readers_and_compactions(plan: list[tuple[object, ...]]) -> None:
    world = World()
    readers = [Reader(world) for _ in range(3)]
    for step in plan:
        run_step(world, readers, step)
    for _ in range(1000):
        for reader in readers:
            reader.read(world, 100)
        if not world.hub.has_unsynced:
            break
        run_to_completion(world.hub.catch_up_slices(2))
    for reader in readers:
        reader.read(world, 100)
        for record in [*reader.records.values(), *reader.done]:
            assert check_watch(record, world.history) == []
        for record in reader.records.values():  # not canceled, so it must have every event
            wanted = [e for e in world.history if e.kv.mod_revision >= record.first_revision and record.wants(e)]  # type: ignore[union-attr]  # events have keys
            assert [e.kv for e in record.events()] == [e.kv for e in wanted]


def run_step(world: World, readers: list[Reader], step: tuple[object, ...]) -> None:
    revision = world.machine.store.revision
    match step:
        case ("put", keys):
            world.do(m.TxnRequest(success=[m.RequestOp(request_put=put(key)) for key in keys]))  # type: ignore[attr-defined]  # a list
        case ("batch", keys):  # several revisions are published at once
            world.do(*(put(key) for key in keys))  # type: ignore[attr-defined]  # a list
        case ("delete", bytes(key), bytes(end)):
            world.do(delete(key, end))
        case ("replace all", bytes(key), deletes_first):  # changes a key twice in one revision
            ops = [m.RequestOp(request_delete_range=delete(b"a", b"\0")), m.RequestOp(request_put=put(key))]
            world.do(m.TxnRequest(success=ops if deletes_first else ops[::-1]))
        case ("watch", int(who), bytes(key), bytes(end), int(offset), filters, prev):
            start = max(revision + offset, 0)
            request = watch(
                key=key, range_end=end, start_revision=start, filters=filters, prev_kv=prev, progress_notify=True
            )
            readers[who].asked.append(request)
            readers[who].stream.create(request)
        case ("cancel", int(who), int(watch_id)):
            readers[who].stream.cancel(watch_id)
        case ("read", int(who), int(count)):
            readers[who].read(world, count)
        case ("progress", int(who)):
            readers[who].stream.request_progress()
        case ("notify", int(who)):
            readers[who].stream.notify_progress()
        case ("catch up", int(limit)):
            run_to_completion(world.hub.catch_up_slices(limit))
        case ("compact", int(back)):
            world.do(m.CompactionRequest(revision=revision - back))
            world.machine.store.compaction.run_slice(2)
        case ("reload",):
            world.machine.reload(world.machine._engine)


def told_in_each_step(steps: Generator[None, None, object], streams: Sequence[WatchStream]) -> list[int]:
    """Run all steps, and return how much the streams received in each."""
    told, has_more = [], True
    while has_more:
        has_more = next(steps, "the end") is None
        told.append(sum(len(drain(stream)) for stream in streams))
    return told


def test_a_put_notifies_1000_watchers_immediately_and_the_rest_catch_up_later() -> None:
    world = World()
    streams = [world.stream() for _ in range(1_600)]
    for stream in streams:
        stream.create(watch(key=b"k"))
        drain(stream)
    world.do(put(b"k"))
    told = [[keys_of(one) for one in drain(stream)] for stream in streams]
    assert told.count([[(2, b"k")]]) == 1_000
    world.do(put(b"k"))
    while run_to_completion(world.hub.catch_up_slices()):
        pass
    for stream, first in zip(streams, told, strict=True):
        later = [keys_of(one) for one in drain(stream)]
        assert [event for events in first + later for event in events] == [(2, b"k"), (3, b"k")]


def test_progress_notifications_and_cancellations_of_compacted_watchers_are_batched() -> None:
    world = World()
    streams = [world.stream() for _ in range(1_300)]
    for stream in streams:
        stream.create(watch(key=b"a", progress_notify=True))
        drain(stream)
    assert told_in_each_step(world.hub.notify_progress(), streams) == [512, 512, 276]
    for _ in range(3):
        world.do(put(b"k"))
    for stream in streams:
        stream.create(watch(key=b"k", start_revision=1))
        drain(stream)
    world.compact(4)
    assert told_in_each_step(world.hub.catch_up_slices(), streams) == [512, 512, 276]


def test_a_watcher_that_never_catches_up_with_the_writes_gives_up_the_first_place_in_line() -> None:
    world, replay_changes = World(), 5
    for _ in range(200):
        world.do(put(b"busy"))
    first, second = world.stream(), world.stream()
    first.create(watch(key=b"busy", start_revision=180))
    second.create(watch(key=b"busy", start_revision=100))
    for _ in range(30):
        for _ in range(replay_changes):
            world.do(put(b"busy"))
        for revision in (2, world.machine.store.revision):  # these take the replays at both ends
            world.stream().create(watch(key=b"quiet", start_revision=revision))
        run_to_completion(world.hub.catch_up_slices(replay_changes))
    assert drain(first)[-1].events
    assert drain(second)[-1].events


def test_the_totals_follow_replays_cancellations_compactions_and_closed_streams() -> None:
    world = World()
    first, second = world.stream(), world.stream()
    for _ in range(3):
        world.do(put(b"k"))
    world.compact(3)
    for start_revision in (0, 0, 2, 3):  # the third is compacted, and the fourth replays two events
        first.create(watch(key=b"k", start_revision=start_revision))
    second.create(watch(key=b"k"))
    for _ in range(2):
        run_to_completion(world.hub.catch_up_slices())
    first.cancel(0)
    first.cancel(2)
    world.do(put(b"k"))
    assert world.hub.status() == (2, 3, 0, 5, 0)
    drain(first)
    assert world.hub.status() == (2, 3, 0, 1, 4)
    second.close()
    assert world.hub.status() == (1, 2, 0, 0, 4)
