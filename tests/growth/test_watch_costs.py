"""No watcher starves during catch-up, and neither many watchers nor refused ones cost more than their share."""

from collections.abc import Callable
from itertools import pairwise

import pytest
import trio

from tests.growth.world import KEY, open_world
from tests.harness.work import counting
from tests.storage.applying import do
from trioetcd.api import messages as m
from trioetcd.scheduling.slicing import run_to_completion
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.watch_stream import WatchStream

CHANGES = 2_000
REPLAY_CHANGES = 10
FULL_REPLAYS = CHANGES // REPLAY_CHANGES


@pytest.fixture(scope="module")
def history() -> MemoryEngine:
    engine = MemoryEngine()
    do(StateMachine.open(engine=engine), *(m.PutRequest(b"busy") for _ in range(CHANGES)))
    return engine


@pytest.fixture
def machine(history: MemoryEngine) -> StateMachine:
    return StateMachine.open(engine=history)


def watch(machine: StateMachine, key: bytes, revision: int) -> WatchStream:
    stream = WatchStream(machine.watch_hub, lambda: None)
    stream.create(m.WatchCreateRequest(key, start_revision=revision))
    return stream


def replays_until(machine: StateMachine, is_done: Callable[[], object], arrivals: list[int]) -> int:
    """Count replays, while watchers of a quiet key arrive at the given revisions before each of them."""
    for count in range(10 * FULL_REPLAYS):
        if is_done():
            return count
        for revision in arrivals:
            watch(machine, b"quiet", revision)
        run_to_completion(machine.watch_hub.catch_up_slices(REPLAY_CHANGES))
    raise AssertionError("the watcher starves")


@pytest.mark.parametrize("earlier_replays", [5, 6, 7])
def test_stale_watchers_do_not_delay_one_that_is_nearly_current(machine: StateMachine, earlier_replays: int) -> None:
    replays = iter(range(earlier_replays, -1, -1))
    replays_until(machine, lambda: not next(replays), [2])
    recent = watch(machine, b"busy", machine.store.revision)
    assert replays_until(machine, lambda: recent.events_pending, [2]) <= 3


@pytest.mark.parametrize("start", [2, CHANGES // 2])
@pytest.mark.parametrize("arrivals", [[2], [CHANGES], [2, CHANGES]], ids=["stale", "recent", "both"])
def test_a_watcher_catches_up_however_many_others_arrive(machine: StateMachine, start: int, arrivals) -> None:
    stream = watch(machine, b"busy", start)
    replays_until(machine, lambda: stream.is_up_to_date, arrivals)
    revisions = [event.mod_revision for delivery in iter(stream.take, None) for event in delivery.events]
    assert revisions == list(range(start, machine.store.revision + 1))


def test_stale_watchers_share_their_replays(machine: StateMachine) -> None:
    for number in reversed(range(100)):
        watch(machine, b"quiet", 2 + number * CHANGES // 100)
    assert replays_until(machine, lambda: not machine.watch_hub.has_unsynced, []) <= 3 * FULL_REPLAYS


def test_watching_distinct_prefixes_takes_about_linear_work() -> None:
    def work_per_watcher(count: int) -> float:
        stream = WatchStream(StateMachine.open(engine=MemoryEngine()).watch_hub, lambda: None)
        with counting() as work:
            for number in range(count):
                stream.create(m.WatchCreateRequest(b"%05d/" % number, b"%05d0" % number))
            stream.close()
        return work.total / count

    assert work_per_watcher(3_000) < 1.6 * work_per_watcher(300)


async def test_repeated_refusals_on_a_stream_are_paced_and_delay_nothing_else(autojump_clock) -> None:
    async with open_world(auth=False) as world:
        await world.call("Compact", m.CompactionRequest(world.machine.store.revision))

        async def seconds_until_refused(stream, count: int = 1) -> float:
            started = trio.current_time()
            for _ in range(count):
                stream.send(m.WatchRequest(m.WatchCreateRequest(KEY, start_revision=1)))
            responses = [await stream.receive(m.WatchResponse) for _ in range(2 * count)]
            assert sum(bool(response.compact_revision) for response in responses) == count
            return trio.current_time() - started

        stream = world.open("Watch")
        assert await seconds_until_refused(stream) == 0
        assert [await seconds_until_refused(stream) for _ in range(5)] == [pytest.approx(0.1)] * 5
        assert await seconds_until_refused(stream, 100) == pytest.approx(0.1)
        assert await seconds_until_refused(world.open("Watch")) == 0

        started = trio.current_time()
        stream.send(m.WatchRequest(m.WatchCreateRequest(KEY, start_revision=1)))
        stream.send(m.WatchRequest(m.WatchCreateRequest(b"/app/", b"/app0", world.machine.store.revision)))
        assert [bool((await stream.receive(m.WatchResponse)).events) for _ in range(3)] == [False, False, True]
        assert trio.current_time() == started
        assert (await stream.receive(m.WatchResponse)).compact_revision

        await trio.sleep(0.2)
        assert await seconds_until_refused(stream) == 0


def test_clients_with_one_watcher_each_share_their_replays(machine: StateMachine) -> None:
    for client in range(500):
        WatchStream(machine.watch_hub, lambda: None, client=client).create(m.WatchCreateRequest(b"quiet", b"", 2))
    assert replays_until(machine, lambda: not machine.watch_hub.has_unsynced, []) <= FULL_REPLAYS


def test_a_slice_of_a_replay_delivers_a_bounded_number_of_events(machine: StateMachine) -> None:
    streams = [watch(machine, b"busy", machine.store.revision - 499) for _ in range(100)]
    hub = machine.watch_hub
    delivered = [0, *(hub.status().events_pending for _ in hub.catch_up_slices()), hub.status().events_pending]
    assert delivered[-1] == 500 * len(streams)
    assert max(after - before for before, after in pairwise(delivered)) <= 5_000
