"""Recovers copies of a member's disk as a power loss would leave it, while the member keeps running.

A real crash costs a restart and an election, so a run has few. Copies cover many more moments, and favor those that the
run has seldom seen.
"""

import re
from collections import Counter
from copy import copy
from dataclasses import replace
from random import Random

from tests.simulation.disaster_recovery import check_forced_start, entries_of
from tests.simulation.member import ThreadedMember
from tests.simulation.model import Model
from tests.simulation.monitor import Monitor
from tests.simulation.recovery import recover
from tests.simulation.state_checks import check_state
from trioetcd.config import StartRefused
from trioetcd.log import null_logger
from trioetcd.raft.types import NORMAL
from trioetcd.scheduling.slicing import UNLIMITED
from trioetcd.testing.disk import CrashMode, MemoryFileSystem
from trioetcd.testing.engines import MemoryEngineFolder

_NUMBERS = re.compile(r"[0-9a-f]{16}|\d+")


class CrashImages:
    """A kind of moment that has occurred n times is checked with a probability of `share` / n."""

    def __init__(self, model: Model, monitor: Monitor, random: Random, share: float) -> None:
        self._model = model
        self._monitor = monitor
        self._random = random
        self._share = share
        self._seen: Counter[tuple[object, ...]] = Counter()

    def note_operation(self, member: ThreadedMember, operation: str) -> None:
        if not member.is_running or self._model.corrupt_members:
            return
        parts = member.parts
        kind = _NUMBERS.sub("", operation), parts.snapshotter.is_installing, parts.machine.is_behind
        if batch := parts.wal_writer.writing:
            kind += bool(batch.received_snapshot), bool(batch.local_snapshot), bool(batch.entries)
        self._seen[kind] += 1
        if self._random.random() * self._seen[kind] < self._share:
            self._monitor.note("crash image")
            with self._monitor.paused():
                self._check(member, f"{member.name} after a power loss before {operation!r}")

    def _check(self, member: ThreadedMember, where: str) -> None:
        mode = self._random.choice([CrashMode.DROP, *CrashMode])
        filesystem = member.filesystem.clone()
        filesystem.capacity_bytes = None
        filesystem.fail_sync(after=None)
        filesystem.crash(self._random, mode)
        environment = replace(
            member._environment(),
            filesystem=filesystem,
            engine_folder=self._engines_after_crash(member.engines, filesystem, mode),
            log=null_logger(),
            slice_size=UNLIMITED,
        )
        try:
            with recover(member.config, environment) as recovered:
                machine = recovered.machine
                self._monitor.check_recovered(recovered)
                machine.store.compaction.finish()
                check_state(machine, self._model, self._monitor.checkpoints[machine.applied.index], where)
                entries = entries_of(recovered)
            if self._random.random() < (0.5 if any(entry.type is not NORMAL for entry in entries[-5:]) else 0.04):
                check_forced_start(member.config, environment, entries, self._random)
        except StartRefused as refusal:
            if not member.parts.machine.members.is_removed(member.id):
                raise AssertionError(f"a member could not restart: {where}: {refusal}") from refusal

    def _engines_after_crash(
        self, engines: MemoryEngineFolder, filesystem: MemoryFileSystem, mode: CrashMode
    ) -> MemoryEngineFolder:
        def find(path: object) -> object:
            store = copy(MemoryEngineFolder._find(folder, path))
            store.durable, store.unsynced = dict(store.durable), list(store.unsynced)
            store.crash(self._random, mode)
            return store

        folder = copy(engines)
        folder._filesystem, folder._find = filesystem, find
        return folder
