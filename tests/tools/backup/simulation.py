"""A continuous backup of the source during a simulated failover, with faults in its store, process and clock.

Every point that the backup restores must equal the model, and no time that it reports may be optimistic.
"""

import errno
import math
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from io import BufferedIOBase
from pathlib import Path
from random import Random
from typing import Any

import pytest
import trio

from tests.harness.object_storage import new_key
from tests.tools.standby.history import History, keys_of
from tests.tools.standby.rig import Pair
from tests.tools.standby.simulation import Simulation, run_seed
from trioetcd.client.blocks import background
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.testing.member import START_OF_TIME
from trioetcd.tools.backup.archive import BackupError
from trioetcd.tools.backup.changelog import Query, read_log
from trioetcd.tools.backup.generation import Archive, Place
from trioetcd.tools.backup.job import Backup
from trioetcd.tools.backup.reader import Patience
from trioetcd.tools.backup.recording import Schedule
from trioetcd.tools.backup.restore import restore
from trioetcd.tools.backup.selection import Point, Target, choose
from trioetcd.tools.backup.stores import Outage, Piece
from trioetcd.tools.backup.stores.directory import Directory
from trioetcd.tools.backup.stores.encryption import decrypt_with, encrypt_to
from trioetcd.tools.backup.verification import Verification, inspect


class FaultyDirectory(Directory):
    """Fails reads, and writes before, during or after their effect. Once `is_killed`, nothing reaches the disk."""

    def __init__(self, path: Path, random: Random) -> None:
        super().__init__(path)
        self._random = random
        self.is_killed = False
        self.down_until = 0.0

    def list(self, folder: str = "") -> list[str]:
        self._attempt(lambda: None, rate=0.005)
        return super().list(folder)

    def read(self, name: str, start: int, end: int) -> Piece:
        self._attempt(lambda: None, rate=0.005)
        return super().read(name, start, end)

    def create(self, name: str, data: bytes) -> None:
        self._attempt(lambda: Directory.create(self, name, data))

    def append(self, name: str, offset: int, data: bytes) -> None:
        def tear() -> None:
            Directory.append(self, name, offset, data[: self._random.randrange(len(data) + 1)])

        self._attempt(lambda: Directory.append(self, name, offset, data), tear)

    def put(self, name: str, staged: BufferedIOBase) -> None:
        self._attempt(lambda: Directory.put(self, name, staged), rate=0.4)

    def delete_folder(self, folder: str) -> None:
        def delete_some() -> None:
            for name in sorted(Directory.list(self, folder)):
                if self._random.random() < 0.5:
                    self.delete(f"{folder}/{name}")

        self._attempt(lambda: Directory.delete_folder(self, folder), delete_some, rate=0.4)

    def _attempt(self, write: Callable[[], None], part: Callable[[], None] = lambda: None, rate: float = 0.04) -> None:
        if not self.is_killed and trio.current_time() >= self.down_until:
            if self._random.random() > rate:
                write()
                return
            self._random.choice([write, part])()
        raise Outage(errno.EIO, "a simulated fault")


class StrugglingCopy:
    """Serves a directory like a remote store that has outages, stalls and cut responses. It has its own clock."""

    def __init__(self, path: Path, seed: float) -> None:
        self._directory, self._random = Directory(path), Random(seed)
        self._now = self._down_until = 0.0
        self.locate = self._directory.locate
        self.retries = 0
        self.patience = Patience(math.inf, lambda: self._now, self._sleep, lambda *_: None)

    def list(self, folder: str = "") -> list[str]:
        self._disturb()
        return self._directory.list(folder)

    def read(self, name: str, start: int, end: int) -> Piece:
        self._disturb()
        data, total_bytes = self._directory.read(name, start, end)
        return Piece(
            data[: self._random.randrange(len(data) + 1) + 1] if self._random.random() < 0.2 else data, total_bytes
        )

    def _sleep(self, seconds: float) -> None:
        self._now += seconds
        self.retries += 1

    def _disturb(self) -> None:
        chance = self._random.random()
        if chance < 0.01:
            self._down_until = self._now + 60
        elif chance < 0.1:
            self._now += 30
            raise Outage(errno.EIO, "a simulated stall")
        if self._now < self._down_until:
            raise Outage(errno.EIO, "a simulated outage")


class BackupSimulation(Simulation):
    fails_back = False

    def __init__(self, pair: Pair, history: History, random: Random) -> None:
        super().__init__(pair, history, random)
        self._path, key = pair.snapshot.with_name("backup"), pair.snapshot.with_name("key")
        self._encrypt = random.choice([None, None, encrypt_to([new_key(key)])])
        self._copy = StrugglingCopy(self._path, random.random())
        self._archive = Archive(Directory(self._path), decrypt_with([key]))
        self._remote = Archive(self._copy, decrypt_with([key]), patience=self._copy.patience)
        self._schedule = Schedule(
            snapshot_seconds=random.choice([6, 20]),
            retention_seconds=random.choice([15, 1e6, 1e6]),
            upload_seconds=random.choice([0, 0, 2]),
            hash_seconds=5,
            segment_bytes=2000,
        )
        self._model = history.clusters[0].model
        self._clock_error_seconds = 0
        self._reported_revision = 0
        self._promoted_at = math.inf

    def tasks(self) -> list[Callable[[], Awaitable[None]]]:
        return [*super().tasks(), self._back_up, self._disturb_clock]

    async def _back_up(self) -> None:
        pair, random = self.pair, self.random

        async def run_slowly(work: Callable[[], Any]) -> Any:
            chance = random.random()
            if chance < 0.002:
                store.down_until = trio.current_time() + random.uniform(1, 8)
            await trio.sleep(8 if chance > 0.998 else random.choice([0, 0, 0.01, 0.2]))  # a stall, or latency
            return work()

        async def run_unless_the_store_cannot_be_opened(job: Backup) -> None:
            with suppress(Outage):
                await job.run()
            assert not job.status().revision, "a fault of the store stopped a running backup"

        runtime = pair.runtime._replace(
            wall_seconds=lambda: pair.runtime.wall_seconds() + self._clock_error_seconds, run_blocking=run_slowly
        )
        while True:
            self._clock_error_seconds = 0  # a process cannot detect an error that is present at its start
            store, source = FaultyDirectory(self._path, random), self._disturbed(pair).source_client
            job = Backup(source=source, store=store, schedule=self._schedule, runtime=runtime, encrypt=self._encrypt)
            async with background() as nursery:
                nursery.start_soon(run_unless_the_store_cannot_be_opened, job)
                for _ in range(random.randrange(5, 150)):
                    await trio.sleep(0.2)
                    self._check_status(job)
                store.is_killed = random.random() < 0.7
            self._check_files()
            await trio.sleep(random.choice([0, 2]))

    async def _disturb_clock(self) -> None:
        while True:
            await trio.sleep(self.random.uniform(0, 15))
            self._clock_error_seconds = self.random.choice([-3600, -5, 5, 3600])
            await trio.sleep(self.random.uniform(0, 3))
            self._clock_error_seconds = 0

    def _check_status(self, job: Backup) -> None:
        standby, status = self.history.clusters[1], job.status()
        if standby.promoted_revision and not standby.was_forced:
            self._promoted_at = min(self._promoted_at, trio.current_time())
        self._check_complete(status.revision, trio.current_time() - status.lag_seconds)
        self._reported_revision = max(self._reported_revision, status.revision)

    def _check_complete(self, revision: int, until: float) -> None:
        if revision < self._model.revision:
            committed_at = self._model.committed_at[revision + 1]
            assert until <= committed_at + 0.002, (
                f"the backup claimed to be up to date, but lacked revision {revision + 1}"
            )
        assert until <= self._promoted_at, (
            "the backup of the old source cluster wrongly reported being up to date after the standby was promoted"
        )

    def _check_files(self) -> None:
        """A crash leaves no damage, and loses nothing that was reported as stored."""
        if not self._reported_revision:
            return
        assert Verification(self._remote, lambda _: None).run().problems == [], "backup verification reported problems"
        (latest,) = choose(self._remote, Target(), warn=pytest.fail)
        assert latest.revision >= self._reported_revision, "the backup lost a revision that it had reported as stored"
        self._check_point(latest, hash_at=inspect(latest.generation).last_hash)

    async def check(self) -> None:
        await super().check()
        self._check_files()
        archive, reached = self._archive, self.history.reached
        for number in archive.numbers():
            if number <= max(archive.expiry_marks(), default=0) or not (generation := archive.open(number)).is_complete:
                continue
            assert generation.end.revision == inspect(generation).last.revision, "the summaries contradict the segments"
            for revision in range(generation.manifest.position.revision, generation.end.revision + 1):
                assert self._check_point(*choose(archive, Target(revision), number=number)) == revision
                reached["restored revision"] += 1
        for seconds in range(int(trio.current_time())):
            try:
                point, *_ = choose(archive, Target(time_ms=1000 * (int(START_OF_TIME) + seconds)))
            except BackupError:  # in a gap, or outside the retention period
                continue
            try:
                revision = self._check_point(point)
            except BackupError as error:
                if archive.has_expired(point.generation.number, error):  # its deletion was interrupted
                    continue
                raise
            assert self._model.committed_at[revision] <= seconds, (
                f"a restore to time {seconds} s included writes committed after that time"
            )
            reached["restored time"] += 1
        if self._reported_revision:  # faults can delay the first snapshot until the source is fenced
            self._check_log()
        reached["retried read"] += self._copy.retries

    def _check_log(self) -> None:
        states = self._model.states
        for entry in read_log(self._remote, Query(is_deletions_only=True), warn=lambda _: None, fail=pytest.fail):
            deleted = states[entry.revision - 1].keys() - states[entry.revision].keys()
            assert (entry.keys, entry.first_key) == (len(deleted), min(deleted)), f"the model contradicts {entry}"
            self.history.reached["logged deletion"] += 1

    def _check_point(self, point: Point, hash_at: Place | None = None) -> int:
        machine, synced_ms = restore(point, MemoryEngine(), hash_at=hash_at)
        revision = machine.store.revision
        assert revision == point.revision
        assert keys_of(machine) == self._model.states[revision], (
            f"the restored keys differ from the model at revision {revision}"
        )
        self._check_complete(revision, synced_ms / 1000 - START_OF_TIME)
        return revision


def run_backup_seed(seed: int) -> Counter[str]:
    return run_seed(seed, BackupSimulation)
