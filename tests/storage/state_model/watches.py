"""A client of a watch stream, which checks each response against the model as it takes it from the queue."""

from bisect import bisect_left
from collections import Counter, deque
from dataclasses import dataclass
from itertools import pairwise
from random import Random

from tests.harness.watch_checks import WatchRecord
from tests.simulation.model import Model
from tests.simulation.requests import Requests
from tests.storage.mvcc.watching import responses_in
from trioetcd.api import messages as m
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.watch_stream import INVALID_ID, WatchDelivery, WatchStream, split_delivery

_UNLIMITED = 10**9


@dataclass
class _Watch:
    record: WatchRecord
    next_revision: int
    keeps_up: bool  # it started in the present and its queue is never full, so compaction must wait for it


class WatchClient:
    def __init__(self, machine: StateMachine, model: Model, random: Random, reached: Counter[str]) -> None:
        self._machine = machine
        self._model = model
        self._random = random
        self._reached = reached
        limits = [(_UNLIMITED, _UNLIMITED), (1, _UNLIMITED), (6, _UNLIMITED), (_UNLIMITED, 700)]
        self._events_max, self._bytes_max = random.choice(limits)
        self._is_woken = False
        self.stream = WatchStream(
            machine.watch_hub,
            self._wake,
            client=random.randrange(2),
            events_max=self._events_max,
            bytes_max=self._bytes_max,
        )
        self._creating: deque[_Watch] = deque()
        self._watches: dict[int, _Watch] = {}
        self._canceling: set[int] = set()
        self._compacted: set[int] = set()  # as in etcd, these IDs stay taken until the client cancels them
        self._awaits_progress = False

    def _wake(self) -> None:
        self._is_woken = True

    def send(self, make: Requests) -> None:
        """Create or cancel a watch, or request progress."""
        choice, revision = self._random.choice, self._machine.store.revision
        if self._random.random() < 0.2:
            self._awaits_progress = True
            self.stream.request_progress()
        elif len(watching := sorted(self._watches.keys() - self._canceling)) > self._random.randint(1, 4):
            self._canceling.add(watch_id := choice(watching))
            self.stream.cancel(watch_id)
        else:
            start = choice([0, 0, make.past_revision(), make.any_revision(), revision + choice([1, 2, 8])])
            request = m.WatchCreateRequest(
                **choice([make.span(), make.span(), {"key": b"\0", "range_end": b"\0"}]),
                start_revision=start,
                filters=choice([[], [], [m.FilterType.NOPUT], [m.FilterType.NODELETE]]),
                prev_kv=make.flip(),
                progress_notify=make.flip(),
                fragment=make.flip(),
                watch_id=choice([0, 0, self._random.randint(1, 8)]),
            )
            record = WatchRecord(request=request, created_revision=revision)
            keeps_up = self._events_max == self._bytes_max and record.first_revision > revision
            self._creating.append(_Watch(record, record.first_revision, keeps_up))
            self.stream.create(request)

    def note_snapshot(self) -> None:
        """Allow cancellations, because a snapshot may lack the history that a watcher needs."""
        for watch in (*self._creating, *self._watches.values()):
            watch.keeps_up = False

    def receive(self, count: int = _UNLIMITED) -> bool:
        """Check up to `count` responses, and return whether there were any. Like a sender, wait to be woken first."""
        for number in range(count):
            if not self._is_woken or (taken := self.stream.take()) is None:
                self._is_woken = False
                return number > 0
            for delivery in responses_in(taken):
                self._check(delivery)
        return True

    def _check(self, delivery: WatchDelivery) -> None:
        if delivery.created:
            watch = self._creating.popleft()
            if wanted := watch.record.request.watch_id:
                is_taken = wanted in self._watches or wanted in self._compacted
                assert delivery.watch_id == (INVALID_ID if is_taken else wanted), f"wrong watch ID: {delivery}"
                if is_taken:
                    return
            assert delivery.watch_id not in self._watches, f"a watch ID is used twice: {delivery}"
            assert (delivery.revision, delivery.canceled) == (watch.record.created_revision, False), (
                f"wrong response to a watch request: {delivery}"
            )
            self._watches[delivery.watch_id] = watch
        elif delivery.canceled:
            self._check_canceled(delivery)
        elif delivery.events:
            self._check_events(self._watches[delivery.watch_id], delivery)
            self._check_split(delivery)
        else:
            is_for_all = delivery.watch_id == INVALID_ID
            self._awaits_progress &= not is_for_all
            for watch in self._watches.values() if is_for_all else [self._watches[delivery.watch_id]]:
                assert is_for_all or watch.record.request.progress_notify, f"progress was not requested: {delivery}"
                assert delivery.revision >= watch.next_revision - 1, f"progress went backward: {delivery}"
                assert not self._take_until(watch, delivery.revision), f"progress overtook an event: {delivery}"

    def _check_canceled(self, delivery: WatchDelivery) -> None:
        watch = self._watches.pop(delivery.watch_id, None)
        was_canceling = delivery.watch_id in self._canceling
        (self._compacted.add if delivery.compact_revision else self._compacted.discard)(delivery.watch_id)
        if not delivery.compact_revision:
            self._canceling.discard(delivery.watch_id)
        if "previous values" in delivery.cancel_reason:
            missed = self._take_until(watch, delivery.compact_revision - 2)
            assert watch.record.request.prev_kv and not missed, f"a watch was wrongly canceled: {delivery}"  # noqa: PT018
        elif delivery.compact_revision:
            self._reached["watcher compacted"] += 1
            is_compacted = watch.next_revision < delivery.compact_revision <= self._machine.store.compact_revision
            assert is_compacted and not watch.keeps_up, f"a watch was wrongly canceled: {watch}: {delivery}"  # noqa: PT018
        else:
            assert was_canceling, f"a watch was wrongly canceled: {watch}: {delivery}"

    def _take_until(self, watch: _Watch, revision: int) -> list[m.Event]:
        due = self._due(watch, revision)
        watch.next_revision = max(watch.next_revision, revision + 1)
        return due

    def _due(self, watch: _Watch, revision: int) -> list[m.Event]:
        events = self._model.events
        start, end = (
            bisect_left(events, bound, key=lambda event: event.kv.mod_revision)
            for bound in (watch.next_revision, revision + 1)
        )
        return [event for event in events[start:end] if watch.record.wants(event)]

    def _check_events(self, watch: _Watch, delivery: WatchDelivery) -> None:
        self._reached["watch events"] += len(delivery.events)
        events, request = delivery.response(m.ResponseHeader()).events, watch.record.request
        assert delivery.revision >= events[-1].kv.mod_revision, f"a header is older than its events: {delivery}"
        expected = self._take_until(watch, delivery.revision)
        assert [(one.type, one.kv) for one in events] == [(one.type, one.kv) for one in expected], (
            f"wrong watch events: {request}: expected {expected}, got {events}"
        )
        for event, model_event in zip(events, expected, strict=True):
            is_compacted = event.kv.mod_revision <= self._machine.store.compact_revision and not watch.keeps_up
            allowed = [model_event.prev_kv, *[None] * is_compacted] if request.prev_kv else [None]
            assert event.prev_kv in allowed, f"wrong previous value: expected {model_event}, got {event}"

    def _check_split(self, delivery: WatchDelivery) -> None:
        parts = list(split_delivery(delivery, 900, lambda part: part.size_bytes))
        assert tuple(event for part in parts for event in part.events) == delivery.events, "splitting changed events"
        assert [part.fragment for part in parts] == [delivery.may_split] * (len(parts) - 1) + [False], (
            "exactly the fragments before the last must be marked"
        )
        for part, following in () if delivery.may_split else pairwise(parts):
            assert part.events[-1].mod_revision <= part.revision < following.events[0].mod_revision, (
                "a response was split within a revision, or its header covers later events"
            )

    def check_waits_only_for(self, deletions: set[int]) -> None:
        """Check that each watch has all its events, up to the first of these revisions that deletes one of its keys."""
        for watch in self._watches.values():
            if due := self._due(watch, self._machine.store.revision):
                revision = due[0].kv.mod_revision
                kinds = {event.type for event in due if event.kv.mod_revision == revision}
                assert revision in deletions and m.EventType.DELETE in kinds, (  # noqa: PT018
                    f"a watcher lacks an event that no large deletion delays: {watch}: {due[0]}"
                )
                self._reached["watcher awaits a deletion"] += 1
            elif watch.record.first_revision <= min(deletions) <= watch.record.created_revision:
                self._reached["watcher passed a deletion"] += 1

    def check_caught_up(self) -> None:
        """Call this once all work is done, after a write."""
        revision = self._machine.store.revision
        is_early = any(watch.next_revision > revision + 1 for watch in self._watches.values())
        unanswered = [*self._creating, *self._canceling & self._watches.keys()]
        assert not unanswered, f"watch requests got no response: {unanswered}"
        assert is_early or not (self._awaits_progress and self._watches), "a progress request got no response"
        for watch in self._watches.values():
            assert not self._take_until(watch, revision), f"a watcher did not catch up: {watch}"
