"""Finds a restore point in a continuous backup, and rebuilds its state. These functions block."""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import groupby, islice, pairwise
from pathlib import Path
from typing import Final, NamedTuple

from trioetcd.backup.archive import Archive, BackupError, Generation, MissingFile, SourceHash, format_time
from trioetcd.slicing import run_to_completion
from trioetcd.standby.snapshots import drop_unfollowed
from trioetcd.storage.changes import Changes, apply_changes
from trioetcd.storage.engine import Engine
from trioetcd.storage.etcd_files.source import open_source
from trioetcd.storage.etcd_files.state import engine_pairs
from trioetcd.storage.machine import StateMachine

_LOAD_BYTES: Final = 4 << 20
_CHOOSE: Final = "choose one with --generation"


class Target(NamedTuple):
    """The point to restore: a revision, a time or, by default, the latest state."""

    revision: int | None = None
    time_ms: int | None = None


class Point(NamedTuple):
    """The state after the first `records` records of a generation, but not beyond `revision`."""

    generation: Generation
    records: int
    revision: int


class Restored(NamedTuple):
    """The restored state, and the last time at which it was known to be current (0 if unknown)."""

    machine: StateMachine
    synced_ms: int


@dataclass
class Coverage:
    """What a generation's intact records can restore."""

    last: Point
    times: list[tuple[int, Point]] = field(default_factory=list)
    """The times at which points were recorded, in the order of the records."""
    synced_ms: int = 0
    last_hash: Point | None = None
    """Ends with the last `SourceHash`, and has that hash's revision."""
    largest_deletion: tuple[int, int] = (0, 0)
    """The number of keys, and the revision."""
    damage: BackupError | None = None

    @property
    def last_ms(self) -> int:
        return self.synced_ms or self.last.generation.manifest.created_ms

    def __str__(self) -> str:
        generation = self.last.generation
        revisions = f"{generation.manifest.position.revision} to {self.last.revision}"
        times = f"{format_time(generation.manifest.created_ms)} to {format_time(self.last_ms)}"
        text = f"{generation.name}: revisions {revisions}, {times}"
        return f"{text}; {self.damage}" if self.damage else text


def inspect(generation: Generation) -> Coverage:
    """Read a generation's segments, and check their checksums and the sequence of their revisions."""
    coverage = Coverage(Point(generation, 0, generation.manifest.position.revision))
    coverage.times.append((generation.manifest.created_ms, coverage.last))
    try:
        for count, record in enumerate(generation.records(), 1):
            if isinstance(record, SourceHash):
                coverage.last = coverage.last._replace(records=count)
                coverage.last_hash = Point(generation, count, record.revision)
                continue
            coverage.last = Point(generation, count, coverage.last.revision + len(record.revisions))
            coverage.synced_ms = record.synced_ms or coverage.synced_ms
            if record.observed_ms:
                coverage.times.append((record.observed_ms, coverage.last))
            for revision in record.revisions:
                coverage.largest_deletion = max(coverage.largest_deletion, (revision.deletions, revision.number))
    except BackupError as error:
        coverage.damage = error
    return coverage


def choose(archive: Archive, target: Target, *, number: int | None = None) -> Point:
    """Find the target in any generation, or in the one with `number`. Raises `BackupError` unless it is unambiguous."""
    numbers = [one for one in archive.numbers() if number in (None, one)]
    generations: list[Generation] = []
    problems: list[str] = []
    for one in reversed(numbers):
        try:
            generation = Generation(archive, one)
        except BackupError as error:
            if target == Target() and not generations:
                raise
            if not (isinstance(error, MissingFile) and archive.is_expiring(one)):
                problems.append(str(error))
            continue
        if generation.is_complete:
            generations.append(generation)
    if not generations and not problems:
        what = "no backup" if number is None else f"no complete generation {number}"
        raise BackupError(f"{archive.store.locate()} contains {what}")
    if target == Target():
        return _latest(generations)
    points = [
        point
        for _, history in groupby(generations, lambda generation: generation.manifest.history)
        if (point := _find(list(history), target, problems)) is not None
    ]
    if not points:
        raise BackupError("\n  ".join(["the backup does not contain the requested state:", *sorted(problems)]))
    if len(points) > 1:
        names = " and ".join(point.generation.name for point in points)
        raise BackupError(f"{names} contain that restore point, possibly with different data: {_CHOOSE}")
    return points[0]


def _latest(generations: list[Generation]) -> Point:
    """Return the last point of the given generations, which are ordered newest first."""
    for later, earlier in pairwise(generations):
        if later.manifest.history != earlier.manifest.history and _is_replaced(earlier, later):
            raise BackupError(
                f"the source was wiped, restored or replaced before {later.name}, so the latest state may not be the "
                f"one you want: {_CHOOSE}\n  {inspect(earlier)}\n  {inspect(generations[0])}"
            )
    newest = inspect(generations[0])
    if newest.damage:
        raise newest.damage
    # Until a generation has caught up, only its predecessor has the writes made during the snapshot download.
    history = [one for one in generations[:2] if one.manifest.history == generations[0].manifest.history]
    return max([newest.last, *(inspect(one).last for one in history[1:])], key=lambda point: point.revision)


def _is_replaced(earlier: Generation, later: Generation) -> bool:
    if later.manifest.is_replacement or later.manifest.source_id != earlier.manifest.source_id:
        return True
    # The backup does not notice a replacement if it could not read the earlier generation when it restarted.
    try:
        records = list(earlier.segment(earlier.segment_count)) if earlier.segment_count else []
        seen = max((one.source_revision for one in records if isinstance(one, Changes)), default=0)
    except BackupError:
        seen = 0
    return later.manifest.position.revision < (seen or inspect(earlier).last.revision)


def _find(history: list[Generation], target: Target, problems: list[str]) -> Point | None:
    """Find the target in generations of one history, ordered newest first. Add the reasons for a miss to `problems`."""
    candidates = []
    for generation in history:
        revision, created_ms = generation.manifest.position.revision, generation.manifest.created_ms
        if revision > target.revision if target.revision is not None else created_ms > (target.time_ms or 0):
            problems.append(f"{generation.name}: starts at revision {revision}, {format_time(created_ms)}")
        else:
            candidates.append(generation)
    coverages = []
    for coverage in map(inspect, candidates[:2]):  # only neighbors overlap
        if target.revision is not None and target.revision <= coverage.last.revision:
            return coverage.last._replace(revision=target.revision)
        coverages.append(coverage)
    if target.time_ms is not None:
        points = [_at_time(coverage, target.time_ms) for coverage in coverages]
        if any(coverage.last_ms >= target.time_ms for coverage in coverages):
            return max(points, key=lambda point: point.revision)
    problems += map(str, coverages)
    return None


def _at_time(coverage: Coverage, time_ms: int) -> Point:
    """Return the last point recorded by `time_ms`. Raises `BackupError` if the clock passed that time twice."""
    times = coverage.times
    first = next((point for (_, point), (next_ms, _) in pairwise(times) if next_ms > time_ms), times[-1][1])
    last = next(point for recorded_ms, point in reversed(times) if recorded_ms <= time_ms)
    if first.revision != last.revision:
        raise BackupError(
            f"the backup host's clock went backward in {first.generation.name}, so {format_time(time_ms)} could mean "
            f"revision {first.revision} or {last.revision}: use --revision"
        )
    return first


def restore(point: Point, engine: Engine, *, hash_at: Point | None = None) -> Restored:
    """Rebuild a state in an empty engine. Raises `BackupError` if the state does not match the hash at `hash_at`."""
    with point.generation.snapshot() as path:
        _load(path, engine)
    machine = StateMachine.open(engine=engine)
    drop_unfollowed(machine)
    store, synced_ms = machine.store, 0
    for count, record in enumerate(islice(point.generation.records(), point.records), 1):
        if isinstance(record, SourceHash):
            if hash_at is not None and count == hash_at.records:
                _check_hash(machine, record, point.generation)
            continue
        if store.revision + len(record.revisions) > point.revision:
            if wanted := record.revisions[: point.revision - store.revision]:
                apply_changes(machine, Changes(leases=record.leases, revisions=wanted))
            break
        apply_changes(machine, record)
        machine.apply([])  # flushes the changes to the engine
        if record.compact_revision:
            store.compaction.finish()
        synced_ms = record.synced_ms or synced_ms
    machine.durable_barrier()
    store.compaction.finish()
    return Restored(machine, synced_ms)


def _check_hash(machine: StateMachine, expected: SourceHash, generation: Generation) -> None:
    machine.durable_barrier()
    # Naming the compact revision would return the hash from before the compaction.
    revision = expected.revision if expected.revision > machine.store.compact_revision else 0
    found = run_to_completion(machine.store.compaction_hashes.for_revision(revision)).hash
    if found != expected.hash:
        raise BackupError(
            f"{generation.name} does not restore the source's data: at revision {expected.revision}, the source had "
            f"hash {expected.hash} and the restored database has {found}"
        )


def _load(snapshot: Path, engine: Engine) -> None:
    batch, size_bytes = [], 0
    with open_source(snapshot) as source:
        for pair in engine_pairs(source.database):
            batch.append(pair)
            size_bytes += len(pair[1])
            if size_bytes >= _LOAD_BYTES:
                engine.write(batch)
                batch, size_bytes = [], 0
    engine.write(batch)
