"""Verifies a continuous backup, and rebuilds the state at a revision or time. These functions block."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from trioetcd.standby.archive import SNAPSHOT, BackupError, Generation, format_time, generation_paths, number_of
from trioetcd.standby.snapshots import drop_unfollowed
from trioetcd.storage.changes import Changes, apply_changes
from trioetcd.storage.engine import Engine
from trioetcd.storage.etcd_files.source import open_source
from trioetcd.storage.etcd_files.state import engine_pairs
from trioetcd.storage.machine import StateMachine

_LOAD_BYTES: Final = 4 << 20


@dataclass
class Coverage:
    """The range that a generation can restore, which is empty if `first_revision` is 0."""

    path: Path
    history: int = 0
    first_revision: int = 0
    last_revision: int = 0
    first_ms: int = 0
    last_ms: int = 0
    largest_deletion: tuple[int, int] = (0, 0)
    """The number of keys, and the revision."""
    damage: str = ""

    def __str__(self) -> str:
        if not self.first_revision:
            return f"{self.path.name}: {self.damage}"
        times = f"{format_time(self.first_ms)} to {format_time(self.last_ms)}"
        text = f"{self.path.name}: revisions {self.first_revision} to {self.last_revision}, {times}"
        return f"{text}; {self.damage}" if self.damage else text


class Target(NamedTuple):
    """The point to restore: a revision, a time or, by default, the latest state."""

    revision: int | None = None
    time_ms: int | None = None


class Restored(NamedTuple):
    """The restored state, and the last time at which it was known to be current (0 if unknown)."""

    machine: StateMachine
    synced_ms: int


def list_generations(directory: Path) -> list[Path]:
    paths = generation_paths(directory)
    if not paths:
        raise BackupError(f"{directory} contains no backup")
    return paths


def missing_generations(paths: list[Path]) -> list[str]:
    numbers = set(map(number_of, paths))
    return [f"generation-{one:06}" for one in range(min(numbers), max(numbers)) if one not in numbers]


def inspect(path: Path) -> Coverage:
    """Read a whole generation, and check its checksums and the sequence of its revisions."""
    coverage = Coverage(path)
    try:
        generation = Generation(path)
        generation.check_snapshot()
        coverage.history = generation.manifest.history
        coverage.first_revision = coverage.last_revision = generation.manifest.position.revision
        coverage.first_ms = coverage.last_ms = generation.manifest.created_ms
        for changes in generation.changes():
            coverage.last_ms = max(coverage.last_ms, changes.observed_ms)
            for revision in changes.revisions:
                coverage.last_revision = revision.number
                coverage.largest_deletion = max(coverage.largest_deletion, (revision.deletions, revision.number))
    except BackupError as error:
        coverage.damage = str(error)
    return coverage


def choose(paths: list[Path], target: Target) -> Path:
    """Return the generation to restore from. Raises `BackupError` if none contains the target."""
    path = paths[-1] if target == Target() else _newest_reaching(paths, target)
    if target.revision is not None or path == paths[0]:
        return path
    # Until a generation has caught up, only its predecessor has the writes made during the snapshot download.
    generation = Generation(path)
    revision = generation.manifest.position.revision
    for changes in generation.changes():
        if _is_after(target, revision, changes.observed_ms):
            break
        if changes.synced_ms:
            return path
        revision += len(changes.revisions)
    previous = inspect(paths[paths.index(path) - 1])
    is_ahead = previous.history == generation.manifest.history and previous.last_revision > revision
    return previous.path if is_ahead else path


def _newest_reaching(paths: list[Path], target: Target) -> Path:
    matches: dict[int, Path] = {}  # by history
    problems: list[str] = []
    successor: Generation | None = None
    for path in reversed(paths):
        try:
            generation = Generation(path)
        except BackupError as error:
            problems.append(str(error))
            continue
        manifest = generation.manifest
        # A generation ends just before its successor's creation time, and covers the moments in between.
        is_continued = (
            successor is not None
            and successor.manifest.history == manifest.history
            and number_of(successor.path) == number_of(path) + 1
            and successor.manifest.created_ms > (target.time_ms or 0)
        )
        successor = generation
        if manifest.history in matches:
            continue
        if _is_after(target, manifest.position.revision, manifest.created_ms):
            start = f"revision {manifest.position.revision}, {format_time(manifest.created_ms)}"
            problems.append(f"{path.name}: starts at {start}")
            continue
        coverage = inspect(path)
        if _is_after(target, coverage.last_revision + 1, coverage.last_ms + 1) or (
            target.time_ms is not None and is_continued and not coverage.damage
        ):
            matches[manifest.history] = path
        else:
            problems.append(str(coverage))
    if not matches:
        raise BackupError("\n  ".join(["the backup does not contain the requested state:", *reversed(problems)]))
    if len(matches) > 1:
        names = " and ".join(path.name for path in matches.values())
        raise BackupError(
            f"{names} contain that restore point, possibly with different data: choose one with --generation"
        )
    return matches.popitem()[1]


def _is_after(target: Target, revision: int, time_ms: int) -> bool:
    if target.revision is not None:
        return revision > target.revision
    return target.time_ms is not None and time_ms > target.time_ms


def restore(path: Path, target: Target, engine: Engine) -> Restored:
    """Rebuild the state in an empty engine, from the generation that `choose` returned."""
    generation = Generation(path)
    _load(path / SNAPSHOT, engine)
    machine = StateMachine.open(engine=engine)
    drop_unfollowed(machine)
    synced_ms = 0
    try:
        for changes in generation.changes():
            revision = machine.store.revision
            if _is_after(target, revision + len(changes.revisions), changes.observed_ms):
                if target.revision is not None and target.revision > revision:
                    wanted = changes.revisions[: target.revision - revision]
                    apply_changes(machine, Changes(leases=changes.leases, revisions=wanted))
                break
            apply_changes(machine, changes)
            machine.apply([])  # flushes the changes to the engine
            if changes.compact_revision:
                machine.store.compaction.finish()
            synced_ms = changes.synced_ms or synced_ms
    except BackupError:
        if machine.store.revision != target.revision:  # damage after the target is irrelevant
            raise
    machine.durable_barrier()
    machine.store.compaction.finish()
    return Restored(machine, synced_ms)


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
