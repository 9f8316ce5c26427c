"""Watchers that start in the past while a member writes a large deletion.

A deletion is usually written within a few disk operations, so clients that watch at random times rarely meet one.
"""

from contextlib import closing
from random import Random

import trio

from tests.harness.watch_checks import WatchRecord
from tests.simulation.model import Model
from tests.simulation.monitor import Monitor
from tests.simulation.requests import KEYS
from tests.simulation.workload import BULK_KEYS
from tests.storage.mvcc.watching import drain
from trioetcd.api import messages as m
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.watch_stream import WatchStream
from trioetcd.testing.cluster import MemoryCluster

_PAUSE_SECONDS = (0.001, 0.01, 0.05, 0.2, 0.7)
_WATCHES_PER_PAUSE = 3


class Latecomers:
    def __init__(self, cluster: MemoryCluster, model: Model, monitor: Monitor, random: Random) -> None:
        self._cluster = cluster
        self._model = model
        self._monitor = monitor
        self._random = random

    async def run(self) -> None:
        while True:
            await self._monitor.wait_for("large deletion")
            machines = [member.parts.machine for member in self._cluster.running if member.serves_peers]
            if behind := [machine for machine in machines if machine.is_behind]:
                await self._watch(self._random.choice(behind))

    async def _watch(self, machine: StateMachine) -> None:
        records: list[WatchRecord] = []  # by watch ID
        with closing(WatchStream(machine.watch_hub, lambda: None, events_max=10**6)) as stream:
            for seconds in _PAUSE_SECONDS:
                for _ in range(_WATCHES_PER_PAUSE):
                    records.append(WatchRecord(request=self._request(machine), created_revision=machine.store.revision))
                    stream.create(records[-1].request)
                await trio.sleep(seconds)
                for delivery in drain(stream):
                    records[delivery.watch_id].responses.append(delivery.response(m.ResponseHeader()))
                for watcher in stream.watchers():
                    record, position = records[watcher.id], machine.watch_hub.position_of(watcher)
                    self._check(record, position)
                    if record.first_revision <= machine.store.written_revision + 1 < position:
                        self._monitor.note("watcher passed a deletion")

    def _request(self, machine: StateMachine) -> m.WatchCreateRequest:
        choice, store = self._random.choice, machine.store
        key, end = sorted(self._random.sample(choice([KEYS, BULK_KEYS, [*KEYS, *BULK_KEYS]]), 2))
        return m.WatchCreateRequest(
            key=key,
            range_end=choice([b"", end]),
            start_revision=max(1, store.compact_revision, store.revision - choice([0, 1, 3, 10])),
            filters=choice([[], [], [m.FilterType.NOPUT], [m.FilterType.NODELETE]]),
        )

    def _check(self, record: WatchRecord, position: int) -> None:
        events = (event for event in self._model.events if record.first_revision <= event.kv.mod_revision < position)
        expected, actual = (
            [event.kv for event in events if record.wants(event)],
            [event.kv for event in record.events()],
        )
        assert actual == expected, (
            f"wrong events around a large deletion: {record.request}: expected {expected}, got {actual}"
        )
