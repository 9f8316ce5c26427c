"""Continuous backup: starts generations on schedule, deletes expired ones, and reports its status.

    current generation   ----record--------------------------------------------| stop
    next generation          download snapshot | manifest | record ------------------------>
                                                          | upload snapshot  |

Both generations are recorded during the upload. The current one is the only restorable one until the upload finishes,
and the next one could not catch up afterwards if the source compacted in the meantime. The current one stops only
when its successor has caught up with it. A generation whose files are lost gets a successor in the same way, but early.
"""

import tempfile
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager, ExitStack, asynccontextmanager
from functools import partial
from io import BufferedIOBase
from math import inf
from typing import Final, NamedTuple

import msgspec
import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.client import Client, EtcdError, Unavailable
from trioetcd.client.blocks import background
from trioetcd.storage.changes import Diverged, Revision
from trioetcd.storage.etcd_files.bolt_format import BoltDamage
from trioetcd.storage.etcd_files.source import open_source
from trioetcd.storage.etcd_files.state import history_of
from trioetcd.storage.identity.history import NO_HISTORY, History, Relation, compare, encode_history
from trioetcd.tools.backup.archive import BackupError, Manifest, WrongKey
from trioetcd.tools.backup.archive_writer import GenerationWriter
from trioetcd.tools.backup.claim import claim
from trioetcd.tools.backup.clock import SteadyClock
from trioetcd.tools.backup.continuity import find_witness, furthest, last_history
from trioetcd.tools.backup.generation import Archive, Generation
from trioetcd.tools.backup.recording import (
    CHECK_SECONDS,
    FENCED,
    RETRY_SECONDS,
    Recording,
    RecordingProgress,
    Schedule,
    Unproven,
    is_fenced,
    retry,
)
from trioetcd.tools.backup.retention import Now, delete_expired
from trioetcd.tools.backup.stores import Cipher, Store
from trioetcd.tools.backup.survey import Remains, Survey
from trioetcd.tools.backup.takeover import Takeover
from trioetcd.tools.standby.replicator import FellBehind
from trioetcd.tools.standby.snapshots import Position, path_of, read_position
from trioetcd.tools.standby.source import Runtime, Source, WrongCluster, is_permanent
from trioetcd.util.delays import DoublingDelay

_RESTART_SECONDS: Final = 60.0
"""The minimum time between unplanned snapshots, which limits disk use if the source keeps diverging."""
_BACKOFF_SECONDS: Final = (10.0, 900.0)
"""The first and the longest wait after a snapshot could not be saved. Each attempt loads the source and the disk."""
_EXPIRE_SECONDS: Final = 600.0
_HEALTHY_LAG_SECONDS: Final = 30.0
"""In addition to the upload interval."""
_UNCHECKED_SECONDS: Final = 2 * CHECK_SECONDS
_NOTHING: Final = RecordingProgress(0, -inf)


class BackupStatus(NamedTuple):
    revision: int
    lag_seconds: float
    snapshot_age_seconds: float
    has_snapshot_failed: bool
    is_fenced: bool
    write_failures: int
    gaps: int
    problem: str


class _Previous(NamedTuple):
    """Where the backup stopped following the source."""

    number: int
    source_id: int
    history: History
    revision: int
    is_exact: bool = True
    """False if there may be later revisions, in segments that are damaged, or encrypted and without summaries."""


class _Snapshot(NamedTuple):
    position: Position
    history: History
    witness: Revision | None


class _CannotFollow(Exception):
    """A new generation could not record the changes after its snapshot."""


class Backup:
    def __init__(
        self, *, source: Client, store: Store, schedule: Schedule, runtime: Runtime, encrypt: Cipher | None = None
    ) -> None:
        self._client = source
        self._store = store
        self._schedule = schedule
        self._encrypt = encrypt
        self._clock = SteadyClock(runtime.wall_seconds, runtime.log)
        self._runtime = runtime._replace(wall_seconds=self._clock.seconds)
        self._takeover = Takeover(store, runtime)
        self._current: Recording | None = None  # of the newest generation that has its snapshot
        self._previous = _NOTHING  # of the generation before it
        self._snapshot_at = self._restart_at = self._retry_at = self._expire_at = -inf
        self._newest_since = trio.current_time()  # when the current generation was created, or the backup started
        self._repair_at, self._repair_delay = -inf, DoublingDelay(CHECK_SECONDS, schedule.snapshot_seconds)
        self._last_number = 0
        self._needs_claims = False  # the store lets two writers replace each other's files
        self._backoff = DoublingDelay(*_BACKOFF_SECONDS)
        self._snapshot_problem = ""
        self._write_failures = self._gaps = 0

    def status(self) -> BackupStatus:
        current, now = self._current, trio.current_time()
        stored = self._previous
        if current is not None and current.stored.synced_at >= stored.synced_at:
            stored = current.stored
        is_source_fenced = self._snapshot_problem == FENCED or (current is not None and current.is_fenced)
        problem = FENCED if is_source_fenced else self._snapshot_problem
        if current is not None and current.damage:
            stored, problem = _NOTHING, "; ".join(filter(None, [current.damage, problem or "taking a new snapshot"]))
        elif current is not None and now - current.checked_at > _UNCHECKED_SECONDS:
            stored = stored._replace(synced_at=min(stored.synced_at, current.checked_at))
            cause = current.problem or f"the stored files cannot be checked: {current.check_problem or 'no response'}"
            problem = problem or cause
        if not problem and now - stored.synced_at > self._schedule.upload_seconds + _HEALTHY_LAG_SECONDS:
            problem = "the first snapshot is not saved yet" if current is None else current.problem or "catching up"
        return BackupStatus(
            revision=stored.revision,
            lag_seconds=now - stored.synced_at,
            snapshot_age_seconds=now - self._snapshot_at,
            has_snapshot_failed=bool(self._snapshot_problem),
            is_fenced=is_source_fenced,
            write_failures=self._write_failures,
            gaps=self._gaps,
            problem=problem,
        )

    async def run(self) -> None:
        """Back up until cancelled. Raises `BackupError`, permanent `EtcdError`s, and errors in opening the store."""
        with self._store.lock():
            await self._takeover.ignore_existing()
            await retry(self._probe_store, self._note_probe_error)
            resumed = await self._runtime.run_blocking(self._resume)
            async with background() as nursery:
                nursery.start_soon(self._takeover.run)
                if resumed is not None:
                    self._current = self._start_recording(nursery, *resumed, is_resumed=True)
                    self._takeover.note_own(self._current.number, self._current.manifest.history)
                    age_ms = max(self._runtime.now_ms() - self._current.manifest.created_ms, 0)
                    self._snapshot_at = trio.current_time() - age_ms / 1000
                while True:
                    if trio.current_time() >= self._expire_at:
                        await self._delete_expired()
                    with trio.move_on_at(self._expire_at) as waiting:
                        await self._wait_for_snapshot_time()
                    if not waiting.cancelled_caught:
                        await self._try_next_generation(nursery)

    async def _probe_store(self) -> None:
        try:
            self._needs_claims = not await self._runtime.run_blocking(self._store.probe_exclusion)
        except OSError:
            if trio.current_time() >= self._expire_at:  # a full destination can make room only by deleting
                self._check_encryption(await self._runtime.run_blocking(self._last_generation))
                await self._delete_expired()
            raise
        self._snapshot_problem = ""
        if self._needs_claims:
            self._runtime.log.info("the destination does not support If-None-Match, so each start takes a new snapshot")

    def _check_encryption(self, last: Generation | None) -> None:
        if last is not None and last.manifest.is_encrypted and self._encrypt is None:
            raise BackupError(f"{self._store.locate()} is encrypted: pass --recipient, or use a new destination")

    def _resume(self) -> tuple[GenerationWriter, Position, History] | None:
        last = self._last_generation()
        if last is None:
            return None
        self._check_encryption(last)
        try:
            if isinstance(last, Remains):
                raise last.problem
            if self._encrypt is not None:  # without a private key, the last position is unreadable
                return None
            if self._needs_claims:  # its writer may still be running
                return None
            self._store.sync_folder(last.name)  # new changes are useless without its snapshot
            writer, position = GenerationWriter.resume(self._store, last, segment_bytes=self._schedule.segment_bytes)
            return writer, position, last.read_history(self._note_damaged_identity)
        except BackupError as error:
            self._runtime.log.error("the last generation is damaged; starting from a new snapshot", error=str(error))
            self._gaps += 1
            return None

    def _last_generation(self) -> Generation | None:
        """Return the generation that followed the source last, or the remains of the newest if that is damaged."""
        archive = Archive(self._store)
        survey = Survey.of(archive, archive.open_each(archive.numbers()))
        if survey.trailing:
            return survey.trailing[-1]
        return furthest(last_history(survey.complete)) if survey.complete else None

    def _read_previous(self) -> _Previous | None:
        last = self._last_generation()
        if last is None or not last.end.revision:
            return None
        try:
            history = last.read_history(self._note_damaged_identity)
        except BackupError as error:
            self._note_damaged_identity(error)
            history = NO_HISTORY
        is_exact = last.is_end_known and isinstance(last.end.problem, WrongKey | None)
        return _Previous(last.number, last.manifest.source_id, history, last.end.revision, is_exact)

    def _note_damaged_identity(self, error: BackupError) -> None:
        self._runtime.log.warning("cannot read the stored identity of the source's history", error=str(error))

    def _next_number(self) -> int:
        """Even if every generation was deleted, a number is not reused while something still refers to it."""
        archive = Archive(self._store)
        return max([self._last_number, *archive.numbers(), *archive.expiry_marks(), archive.kept_number()]) + 1

    def _start_recording(
        self, nursery: trio.Nursery, writer: GenerationWriter, position: Position, history: History, *, is_resumed: bool
    ) -> Recording:
        recording = Recording(
            writer,
            position,
            history,
            is_resumed=is_resumed,
            client=self._client,
            schedule=self._schedule,
            clock=self._clock,
            runtime=self._runtime,
            report=self._note_write_error,
        )
        nursery.start_soon(recording.run)
        self._last_number = writer.number
        return recording

    async def _wait_for_snapshot_time(self) -> None:
        if self._current is not None:
            with trio.move_on_at(self._snapshot_at + self._schedule.snapshot_seconds):
                with trio.move_on_at(self._repair_at):
                    await self._current.wait_diverged()
                await self._current.wait_needs_successor()
                await trio.sleep_until(self._restart_at)
        await trio.sleep_until(self._retry_at)

    async def _try_next_generation(self, nursery: trio.Nursery) -> None:
        try:
            await self._start_next_generation(nursery)
        except (EtcdError, Diverged) as error:
            if isinstance(error, EtcdError) and is_permanent(error):
                raise
            self._note_snapshot_problem(error.message if isinstance(error, EtcdError) else str(error))
            self._retry_at = trio.current_time() + RETRY_SECONDS
        except (OSError, BoltDamage, _CannotFollow) as error:
            self._note_snapshot_error(error)
            self._retry_at = trio.current_time() + self._backoff.next_seconds()
        else:
            self._snapshot_problem, self._expire_at = "", -inf
            self._backoff.reset()

    async def _start_next_generation(self, nursery: trio.Nursery) -> None:
        current = self._current
        gap = None if current is None else current.divergence
        running = current if gap is None else None
        previous = None
        if current is None:
            previous = await self._persist(self._read_previous)
        elif gap is not None:
            previous = _Previous(current.number, current.manifest.source_id, current.history, current.revision)
        source = Source(self._client, self._runtime)
        async with self._temporary(self._store.staging) as staged:
            snapshot = await self._download(source, staged, previous)
            position = snapshot.position
            while not self._clock.is_settled:  # noqa: ASYNC110 # the clock can only be polled
                await trio.sleep(RETRY_SECONDS)
            created_ms, created_at = self._runtime.now_ms() + 1, trio.current_time()
            if running is not None:
                await running.wait_synced()  # proves that the snapshot belongs to the current history
                if running.divergence is not None:
                    return
            relation = _relate(previous, gap, snapshot, source.cluster_id)
            witness = snapshot.witness if relation is Relation.UNKNOWN else None
            manifest = Manifest(
                format=2,
                source_id=source.cluster_id,
                history=0 if running is None else running.manifest.history,
                created_ms=created_ms,
                position=position if self._encrypt is None else position._replace(checksum=0),
                is_encrypted=self._encrypt is not None,
                source_history=encode_history(snapshot.history),
                previous=0 if previous is None else previous.number,
                is_continuation=relation is Relation.CONTINUES,
                is_replacement=relation is Relation.DIVERGED,
                has_summaries=True,
                has_witness=witness is not None,
            )
            writer = await self._create_generation(manifest)
            self._takeover.note_own(writer.number, writer.manifest.history)
            if witness is not None:
                await self._persist(partial(writer.write_witness, witness))
            if snapshot.history:  # a second copy, which can still prove continuity if the manifest is lost
                await self._persist(partial(writer.write_history, snapshot.history))
            successor = self._start_recording(nursery, writer, position, snapshot.history, is_resumed=False)
            await _check_successor(running, successor, position.revision)
            await self._persist(partial(writer.write_snapshot, staged))
        self._runtime.log.info("saved a snapshot", path=self._store.locate(writer.name), revision=position.revision)
        await successor.check()
        self._postpone_repair(is_damaged=bool(successor.damage))
        if current is not None:
            await _check_successor(running, successor, current.revision)
            await self._retire(current, successor)
        if running is None:
            self._restart_at = trio.current_time() + _RESTART_SECONDS
        if previous is not None:
            self._report_break(previous, gap, relation, snapshot)
        self._current, self._snapshot_at, self._newest_since = successor, created_at, created_at

    async def _create_generation(self, draft: Manifest) -> GenerationWriter:
        """Write the manifest under the next free number. If its history is 0, that number starts a new one."""
        while True:
            await retry(self._takeover.check, self._note_snapshot_error)  # a new history would outrank the newer backup
            number = await self._persist(self._next_number)
            manifest = msgspec.structs.replace(draft, history=draft.history or number)
            writer = GenerationWriter(
                self._store, number, manifest, encrypt=self._encrypt, segment_bytes=self._schedule.segment_bytes
            )
            if not self._needs_claims:
                await self._persist(writer.write_manifest)
                return writer
            if await self._persist(partial(claim, self._store, writer, self._runtime.random.randbytes(16).hex())):
                return writer
            self._runtime.log.warning("another backup has claimed a generation; skipping it", generation=writer.name)
            await trio.sleep(self._runtime.random.uniform(0, RETRY_SECONDS))  # or two rivals could lose every number

    def _postpone_repair(self, *, is_damaged: bool) -> None:
        """If the store loses a snapshot immediately, it will probably lose the next one too."""
        if is_damaged:
            self._repair_at = trio.current_time() + self._repair_delay.next_seconds()
        else:
            self._repair_at = -inf
            self._repair_delay.reset()

    async def _retire(self, current: Recording, successor: Recording) -> None:
        current.stop()
        self._previous = current.stored
        if current.damage:
            current.abandon()
            self._previous = _NOTHING
            if current.divergence is None:
                self._gaps += 1
                await successor.wait_stored(current.revision)  # until then, a restore would choose the damaged one

    def _report_break(self, previous: _Previous, gap: Diverged | None, relation: Relation, snapshot: _Snapshot) -> None:
        log = self._runtime.log.bind(previous_generation=previous.number, previous_revision=previous.revision)
        expects_witness = relation is Relation.UNKNOWN and previous.is_exact and previous.revision > 1
        is_unrelated = expects_witness and snapshot.witness is None
        if relation is Relation.DIVERGED:
            log.error("the source was wiped, restored or replaced since the previous generation")
        elif is_unrelated:
            log.error("the source has none of the previous generation's data, so it may be a different cluster")
        elif relation is Relation.UNKNOWN:
            log.info("the source has no history identity; a restore will compare its data with the previous generation")
        if relation is Relation.DIVERGED or is_unrelated or not isinstance(gap, Unproven | None):
            self._gaps += 1

    async def _persist[T](self, work: Callable[[], T]) -> T:
        result: T = await retry(partial(self._runtime.run_blocking, work), self._note_snapshot_error)
        return result

    async def _download(self, source: Source, staged: BufferedIOBase, previous: _Previous | None) -> _Snapshot:
        """Write a verified snapshot to `staged`. Plaintext never reaches the store of an encrypted backup."""
        if self._encrypt is None:
            return await self._download_plaintext(source, staged, previous)
        async with self._temporary(tempfile.TemporaryFile) as plaintext:
            snapshot = await self._download_plaintext(source, plaintext, previous)
            plaintext.seek(0)
            await self._runtime.run_blocking(partial(self._encrypt, plaintext, staged))
        return snapshot

    async def _download_plaintext(self, source: Source, file: BufferedIOBase, previous: _Previous | None) -> _Snapshot:
        """The snapshot is taken after `previous` was read, so only a replaced source can have a lower revision."""
        revision = (await source.head()).revision
        await _check_unfenced(source)
        await source.download(file)
        await _check_unfenced(source)
        snapshot: _Snapshot = await self._runtime.run_blocking(partial(_read_snapshot, file, previous))
        if snapshot.position.revision < revision:  # the client failed over, and a snapshot needs no leader
            raise Unavailable(Code.UNAVAILABLE, "the snapshot came from a member that is lagging")
        return snapshot

    @asynccontextmanager
    async def _temporary(
        self, open_file: Callable[[], AbstractContextManager[BufferedIOBase]]
    ) -> AsyncIterator[BufferedIOBase]:
        """Create and delete a file in a thread. Deleting a large one can take seconds."""
        stack = ExitStack()
        try:
            yield await self._runtime.run_blocking(lambda: stack.enter_context(open_file()))
        finally:
            with trio.CancelScope(shield=True):
                await self._runtime.run_blocking(stack.close)

    async def _delete_expired(self) -> None:
        now, log = Now(self._runtime.now_ms(), 1000 * (trio.current_time() - self._newest_since)), self._runtime.log
        running = None if self._current is None else self._current.number
        self._expire_at = trio.current_time() + _EXPIRE_SECONDS
        try:
            await self._runtime.run_blocking(
                partial(delete_expired, self._store, schedule=self._schedule, now=now, running=running, log=log)
            )
        except OSError as error:
            self._write_failures += 1
            if isinstance(error, PermissionError):
                log.warning("the destination protects expired generations; keeping them", error=str(error))
            else:
                log.error("failed to delete expired generations", error=str(error))
            self._expire_at += self._schedule.snapshot_seconds  # each attempt reads a whole snapshot

    def _note_write_error(self, error: OSError) -> None:
        self._write_failures += 1
        self._runtime.log.warning("failed to save changes; retrying", error=str(error))

    def _note_probe_error(self, error: OSError) -> None:
        self._note_write_error(error)
        self._snapshot_problem = f"the destination cannot be written to: {error}"

    def _note_snapshot_error(self, error: Exception) -> None:
        self._write_failures += 1
        self._note_snapshot_problem(f"the snapshot could not be saved: {error}")

    def _note_snapshot_problem(self, problem: str) -> None:
        if problem != self._snapshot_problem:
            self._runtime.log.error("failed to start a new generation; retrying", error=problem)
        self._snapshot_problem = problem


def _read_snapshot(file: BufferedIOBase, previous: _Previous | None) -> _Snapshot:
    position = read_position(path_of(file))
    with open_source(path_of(file), check_hash=False) as source:
        witness = None if previous is None else find_witness(source.database, previous.revision)
        return _Snapshot(position, history_of(source.database), witness)


def _relate(previous: _Previous | None, gap: Diverged | None, snapshot: _Snapshot, source_id: int) -> Relation:
    if previous is None:
        return Relation.UNKNOWN
    if gap is not None and not isinstance(gap, FellBehind | Unproven | WrongCluster):
        return Relation.DIVERGED
    relation = compare(previous.history, previous.revision, snapshot.history)
    if relation is Relation.CONTINUES and not previous.is_exact:
        relation = Relation.UNKNOWN
    is_contradicted = previous.source_id not in (0, source_id) or snapshot.position.revision < previous.revision
    return Relation.DIVERGED if relation is Relation.UNKNOWN and is_contradicted else relation


async def _check_successor(running: Recording | None, successor: Recording, revision: int) -> None:
    """Raise `_CannotFollow` if `running` still follows the source and `successor` cannot reach `revision`."""
    if running is not None and running.divergence is None:
        await successor.wait_following(revision)
        if successor.divergence is not None and running.divergence is None:
            raise _CannotFollow(successor.divergence)


async def _check_unfenced(source: Source) -> None:
    if is_fenced(await source.call(m.StatusRequest())):
        raise Unavailable(Code.UNAVAILABLE, FENCED)
