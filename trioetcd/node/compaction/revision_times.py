"""Samples of the store's revision over time, from which periodic compaction finds the revision of one period ago.

A sample means that the store had reached its revision by its time. The samples are stored in the engine, as a msgpack
list of [Unix time, revision], so that they survive a restart. They are not replicated state: each member writes its
own, and losing some only keeps history for longer.

Ages are measured on the monotonic clock. The wall clock only measures the time from the last save to the next start,
so an error in it matters only if it changes during that time.
"""

from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

import msgpack
import trio

from trioetcd.storage.machine import StateMachine
from trioetcd.storage.schema import META_REVISION_TIMES

_ROUNDING_SECONDS: Final = 1e-7

type Sample = tuple[float, int]
"""A time on Trio's clock, and a revision."""


def stored_samples(machine: StateMachine, key: bytes) -> list[tuple[float, int]]:
    """Return the samples as they were saved, with Unix times."""
    stored = machine.engine.get(key)
    return [(at, revision) for at, revision in msgpack.unpackb(stored)] if stored else []


def save_samples(machine: StateMachine, key: bytes, samples: Iterable[Sample], wall_seconds: float) -> None:
    offset = wall_seconds - trio.current_time()
    machine.engine.write([(key, msgpack.packb([(at + offset, revision) for at, revision in samples]))])


class RevisionTimes:
    """The samples that have not expired yet, and the newest one that has."""

    def __init__(self, machine: StateMachine, *, wall_seconds: Callable[[], float], spacing_seconds: float) -> None:
        self._machine = machine
        self._wall_seconds = wall_seconds
        self._spacing_seconds = spacing_seconds
        now, wall, stored = trio.current_time(), wall_seconds(), stored_samples(machine, META_REVISION_TIMES)
        self._samples = deque((now - max(0.0, wall - at), revision) for at, revision in stored)

    def sample(self) -> None:
        """Record the current revision, unless it is unchanged or the last sample is very recent."""
        now, revision = trio.current_time(), self._machine.store.written_revision
        if self._samples:
            at, latest = self._samples[-1]
            if revision <= latest or now - at < self._spacing_seconds:
                return
        self._samples.append((now, revision))
        save_samples(self._machine, META_REVISION_TIMES, self._samples, self._wall_seconds())

    def take_expired(self, age_seconds: float) -> int:
        """Return the newest revision that is known to be `age_seconds` old, or 0. Forget the samples before it."""
        samples, limit = self._samples, trio.current_time() - age_seconds + _ROUNDING_SECONDS
        while len(samples) > 1 and samples[1][0] <= limit:
            samples.popleft()
        return samples[0][1] if samples and samples[0][0] <= limit else 0
