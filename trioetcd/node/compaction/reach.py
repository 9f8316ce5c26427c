"""How far back in time the history reaches, and whether a compaction that a quota forced has cut it too short.

Revisions carry no time, so each member notes when it saw them. A sample means that the store had reached its revision
by its time, so an age that is read from the samples is a lower bound. It is within a few percent for the revisions that
this member applied as they were written. Nothing depends on it but monitoring.

The samples are stored like those of `revision_times.py`, which are separate because they decide what is discarded.
"""

import weakref
from bisect import bisect_left
from collections.abc import Callable
from operator import itemgetter
from typing import Final

import trio

from trioetcd.config.auto_compaction import AutoCompaction, PeriodicCompaction, RevisionCompaction
from trioetcd.node.compaction.revision_times import Sample, load_samples, save_samples
from trioetcd.scheduling import routine
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.schema import META_HISTORY_REACH

RECENT_SECONDS: Final = 600.0
"""History of this age is wanted whatever the retention, because it is what `undo` needs after a mistake."""
POLL_SECONDS: Final = 1.0
SAVE_SECONDS: Final = 300.0
ERROR_SHARE_MAX: Final = 1 / 32
"""Samples are thinned until their distance is this share of their age. A year of writes leaves under 1,000."""


class HistoryReach:
    def __init__(
        self, *, machine: StateMachine, retention: AutoCompaction | None, wall_seconds: Callable[[], float]
    ) -> None:
        self._machine = machine
        self._retention = retention
        self._wall_seconds = wall_seconds
        self._sampled_store: Callable[[], object] = lambda: None  # weak, so that a replaced store is freed
        self._samples: list[Sample] = []
        self.forced = {"old": 0, "wanted": 0}
        """The compactions that a quota forced, by the history that they discarded."""

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Sample the revision until cancelled."""
        self._sample()
        task_status.started()
        saved_at, saved = trio.current_time(), self._samples[-1:]
        while True:
            await routine.sleep(POLL_SECONDS)
            if self._machine.store.is_unloaded:
                continue
            self._sample()
            if trio.current_time() >= saved_at + SAVE_SECONDS and saved != self._samples[-1:]:
                self._thin()
                save_samples(self._machine, META_HISTORY_REACH, self._samples, self._wall_seconds())
                saved_at, saved = trio.current_time(), self._samples[-1:]

    def seconds(self) -> float:
        """Return the age of the oldest state that is known to be readable."""
        return self._age_seconds(self._machine.store.compact_revision)

    def count_forced(self, revision: int) -> None:
        """Count a compaction at `revision`. History from before the first sample has no known age, so it is old."""
        store, kept_seconds = self._machine.store, RECENT_SECONDS
        is_wanted = False
        match self._retention:
            case PeriodicCompaction(period_seconds):
                kept_seconds = max(period_seconds, RECENT_SECONDS)
            case RevisionCompaction(revisions):
                is_wanted = store.gaps.ordinal(store.revision) - store.gaps.ordinal(revision) < revisions
        # A routine compaction may end exactly at the limit, and an age from the samples is a little too low.
        certain_seconds = kept_seconds * (1 - ERROR_SHARE_MAX) - POLL_SECONDS
        is_wanted |= self._find(revision) > 0 and self._age_seconds(revision) < certain_seconds
        self.forced["wanted" if is_wanted else "old"] += 1

    def _find(self, revision: int) -> int:
        """Return the index of the first sample that had reached `revision`."""
        return bisect_left(self._samples, revision, key=itemgetter(1))

    def _age_seconds(self, revision: int) -> float:
        index = self._find(revision)
        return trio.current_time() - self._samples[index][0] if index < len(self._samples) else 0.0

    def _sample(self) -> None:
        store = self._machine.store
        if self._sampled_store() is not store:  # a snapshot brings the samples of the member that sent it
            self._sampled_store = weakref.ref(store)
            self._samples = load_samples(self._machine, META_HISTORY_REACH, self._wall_seconds())
        if not self._samples or self._samples[-1][1] < store.written_revision:
            self._samples.append((trio.current_time(), store.written_revision))

    def _thin(self) -> None:
        """Drop each sample whose neighbors are close. Of the compacted ones, keep the last, for `count_forced`."""
        now, samples = trio.current_time(), self._samples
        kept = [samples[first := max(self._find(self._machine.store.compact_revision) - 1, 0)]]
        for sample in samples[first + 1 :]:
            if len(kept) > 1 and sample[0] - kept[-2][0] <= ERROR_SHARE_MAX * (now - sample[0]):
                kept.pop()
            kept.append(sample)
        self._samples = kept
