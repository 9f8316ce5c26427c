"""Rebuilds the state at a restore point. These functions block."""

from pathlib import Path
from typing import Final, NamedTuple

from trioetcd.scheduling.slicing import run_to_completion
from trioetcd.storage.changes import Changes, apply_changes
from trioetcd.storage.engine import Engine
from trioetcd.storage.etcd_files.source import open_source
from trioetcd.storage.etcd_files.state import engine_pairs
from trioetcd.storage.machine import StateMachine
from trioetcd.tools.backup.archive import BackupError, SourceHash
from trioetcd.tools.backup.generation import Generation, Place
from trioetcd.tools.backup.selection import Point
from trioetcd.tools.standby.snapshots import drop_unfollowed

_LOAD_BYTES: Final = 4 << 20


class Restored(NamedTuple):
    """The restored state, and the last time at which it was known to be current (0 if unknown)."""

    machine: StateMachine
    synced_ms: int


def restore(point: Point, engine: Engine, *, hash_at: Place | None = None) -> Restored:
    """Rebuild a state in an empty engine. Raises `BackupError` if the state does not match the hash at `hash_at`."""
    generation = point.generation
    generation.check_key()
    with generation.snapshot() as path:
        _load(path, engine, generation)
    machine = StateMachine.open(engine=engine)
    drop_unfollowed(machine)
    try:
        synced_ms = _replay(point, machine, hash_at)
    except BackupError:
        if point.place is not None or machine.store.revision != point.revision:
            raise
        synced_ms = 0  # the damage comes after the requested revision
    if machine.store.revision != point.revision:
        raise BackupError(f"{generation.name} ends with revision {machine.store.revision}, not {point.revision}")
    machine.durable_barrier()
    machine.store.compaction.finish()
    return Restored(machine, synced_ms)


def _replay(point: Point, machine: StateMachine, hash_at: Place | None) -> int:
    generation, store, synced_ms = point.generation, machine.store, 0
    # Leases, users and compactions that were recorded before the next revision belong to the state.
    last_segment = generation.last_segment_for(point.revision + 1) if point.place is None else point.place.segment
    for place, record in generation.records(last_segment):
        if isinstance(record, SourceHash):
            if place == hash_at:
                _check_hash(machine, record, generation)
        elif store.revision + len(record.revisions) > point.revision:
            if wanted := record.revisions[: point.revision - store.revision]:
                apply_changes(machine, Changes(leases=record.leases, revisions=wanted))
            break
        else:
            apply_changes(machine, record)
            machine.apply([])  # flushes the changes to the engine
            if record.compact_revision:
                store.compaction.finish()
            synced_ms = record.synced_ms or synced_ms
        if place == point.place:
            break
    return synced_ms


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


def _load(snapshot: Path, engine: Engine, generation: Generation) -> None:
    batch, size_bytes, loaded_bytes = [], 0, 0
    with open_source(snapshot) as source:
        for pair in engine_pairs(source.database):
            batch.append(pair)
            size_bytes += len(pair[1])
            if size_bytes >= _LOAD_BYTES:
                engine.load(batch)
                batch, size_bytes, loaded_bytes = [], 0, loaded_bytes + size_bytes
                generation.archive.progress(f"{generation.name}: loaded {loaded_bytes // 10**6} MB of the snapshot")
    engine.write(batch)
