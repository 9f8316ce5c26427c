"""Continuous backup: starts generations on schedule, deletes expired ones, and reports its status.

    current generation   ----record--------------------------------------------| stop
    next generation          download snapshot | manifest | record ------------------------>
                                                          | upload snapshot  |

Both generations are recorded during the upload. The current one is the only restorable one until the upload finishes,
and the next one could not catch up afterwards if the source compacted in the meantime.
"""

from __future__ import annotations

import tempfile
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager, ExitStack, asynccontextmanager
from functools import partial
from io import BufferedIOBase
from math import inf
from typing import Final, NamedTuple

import trio

from trioetcd.api.errors import Code
from trioetcd.backup.archive import Archive, BackupError, Generation, Manifest, path_of
from trioetcd.backup.archive_writer import GenerationWriter, delete_expired
from trioetcd.backup.clock import SteadyClock
from trioetcd.backup.recording import FENCED, RETRY_SECONDS, Progress, Recording, Schedule, is_fenced, retry
from trioetcd.backup.stores import Cipher, Store
from trioetcd.client import Client, EtcdError, Unavailable
from trioetcd.client.blocks import background
from trioetcd.standby.replicator import FellBehind
from trioetcd.standby.snapshots import Position, read_position
from trioetcd.standby.source import Runtime, Source, is_permanent
from trioetcd.storage.changes import Diverged
from trioetcd.storage.etcd_files.bolt_format import BoltDamage

_RESTART_SECONDS: Final = 60.0
"""The minimum time between unplanned snapshots, which limits disk use if the source keeps diverging."""
_BACKOFF_SECONDS: Final = (10.0, 900.0)
"""The first and the longest wait after a snapshot could not be saved. Each attempt loads the source and the disk."""
_EXPIRE_SECONDS: Final = 600.0
_HEALTHY_LAG_SECONDS: Final = 30.0
"""In addition to the upload interval."""


class BackupStatus(NamedTuple):
    revision: int
    lag_seconds: float
    snapshot_age_seconds: float
    has_snapshot_failed: bool
    is_fenced: bool
    write_failures: int
    gaps: int
    problem: str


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
        self._current: Recording | None = None  # of the newest generation that has its snapshot
        self._previous = Progress(0, -inf)  # of the generation before it
        self._snapshot_at = self._restart_at = self._retry_at = self._expire_at = -inf
        self._backoff_seconds = _BACKOFF_SECONDS[0]
        self._snapshot_problem = ""
        self._write_failures = self._gaps = 0

    def status(self) -> BackupStatus:
        current, now = self._current, trio.current_time()
        stored = self._previous
        if current is not None and current.stored.synced_at >= stored.synced_at:
            stored = current.stored
        is_source_fenced = self._snapshot_problem == FENCED or (current is not None and current.is_fenced)
        problem = FENCED if is_source_fenced else self._snapshot_problem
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
            resumed = await self._runtime.run_blocking(self._resume)
            async with background() as nursery:
                if resumed is not None:
                    self._current = self._start_recording(nursery, *resumed)
                    age_ms = max(self._runtime.now_ms() - self._current.manifest.created_ms, 0)
                    self._snapshot_at = trio.current_time() - age_ms / 1000
                while True:
                    if trio.current_time() >= self._expire_at:
                        await self._delete_expired()
                    with trio.move_on_at(self._expire_at) as waiting:
                        await self._wait_for_snapshot_time()
                    if not waiting.cancelled_caught:
                        await self._try_next_generation(nursery)

    def _resume(self) -> tuple[GenerationWriter, Position] | None:
        archive = Archive(self._store)
        try:
            generations = (Generation(archive, number) for number in reversed(archive.numbers()))
            last = next((one for one in generations if one.is_complete), None)
            if last is None or self._encrypt is not None:  # without a private key, the last position is unreadable
                return None
            if not last.manifest.is_encrypted:
                return GenerationWriter.resume(self._store, last, segment_bytes=self._schedule.segment_bytes)
        except BackupError as error:
            self._runtime.log.error("the last generation is damaged; starting from a new snapshot", error=str(error))
            self._gaps += 1
            return None
        raise BackupError(f"{self._store.locate()} is encrypted: pass --recipient, or use a new destination")

    def _start_recording(self, nursery: trio.Nursery, writer: GenerationWriter, position: Position) -> Recording:
        recording = Recording(
            writer,
            position,
            client=self._client,
            schedule=self._schedule,
            clock=self._clock,
            runtime=self._runtime,
            report=self._note_write_error,
        )
        nursery.start_soon(recording.run)
        return recording

    async def _wait_for_snapshot_time(self) -> None:
        if self._current is not None:
            with trio.move_on_at(self._snapshot_at + self._schedule.snapshot_seconds):
                await self._current.wait_diverged()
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
        except (OSError, BoltDamage) as error:
            self._note_snapshot_error(error)
            self._retry_at = trio.current_time() + self._backoff_seconds
            self._backoff_seconds = min(2 * self._backoff_seconds, _BACKOFF_SECONDS[1])
        else:
            self._snapshot_problem, self._backoff_seconds, self._expire_at = "", _BACKOFF_SECONDS[0], -inf

    async def _start_next_generation(self, nursery: trio.Nursery) -> None:
        run_blocking, current = self._runtime.run_blocking, self._current
        gap = None if current is None else current.divergence
        source = Source(self._client, self._runtime)
        async with self._temporary(self._store.staging) as staged:
            position = await self._download(source, staged)
            while not self._clock.is_settled:  # noqa: ASYNC110 # the clock can only be polled
                await trio.sleep(RETRY_SECONDS)
            created_ms, created_at = self._runtime.now_ms() + 1, trio.current_time()
            if current is not None and gap is None:
                await current.wait_synced()  # proves that the snapshot belongs to the current history
                if current.divergence is not None:
                    return
            number = max(await run_blocking(Archive(self._store).numbers), default=0) + 1
            manifest = Manifest(
                format=2,
                source_id=source.cluster_id,
                history=number if current is None or gap is not None else current.manifest.history,
                created_ms=created_ms,
                position=position if self._encrypt is None else position._replace(checksum=0),
                is_encrypted=self._encrypt is not None,
                is_replacement=gap is not None and not isinstance(gap, FellBehind),
            )
            writer = GenerationWriter(
                self._store, number, manifest, encrypt=self._encrypt, segment_bytes=self._schedule.segment_bytes
            )
            await retry(partial(run_blocking, writer.write_manifest), self._note_snapshot_error)
            successor = self._start_recording(nursery, writer, position)
            await retry(partial(run_blocking, partial(writer.write_snapshot, staged)), self._note_snapshot_error)
        self._runtime.log.info("saved a snapshot", path=self._store.locate(writer.name), revision=position.revision)
        if current is not None:
            current.stop()
            self._previous = current.stored
        if manifest.history == number:
            self._restart_at = trio.current_time() + _RESTART_SECONDS
        self._gaps += gap is not None
        self._current, self._snapshot_at = successor, created_at

    async def _download(self, source: Source, staged: BufferedIOBase) -> Position:
        """Write a verified snapshot to `staged`. Plaintext never reaches the store of an encrypted backup."""
        if self._encrypt is None:
            return await self._download_plaintext(source, staged)
        async with self._temporary(tempfile.TemporaryFile) as plaintext:
            position = await self._download_plaintext(source, plaintext)
            plaintext.seek(0)
            await self._runtime.run_blocking(partial(self._encrypt, plaintext, staged))
        return position

    async def _download_plaintext(self, source: Source, file: BufferedIOBase) -> Position:
        await source.head()
        await _check_unfenced(source)
        await source.download(file)
        await _check_unfenced(source)
        position: Position = await self._runtime.run_blocking(lambda: read_position(path_of(file)))
        return position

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
        oldest_ms = self._runtime.now_ms() - 1000 * self._schedule.retention_seconds
        self._expire_at = trio.current_time() + _EXPIRE_SECONDS
        try:
            await self._runtime.run_blocking(
                partial(delete_expired, self._store, oldest_ms=oldest_ms, log=self._runtime.log)
            )
        except OSError as error:
            self._write_failures += 1
            self._runtime.log.error("failed to delete expired generations", error=str(error))
            self._expire_at += self._schedule.snapshot_seconds  # each attempt reads a whole snapshot

    def _note_write_error(self, error: OSError) -> None:
        self._write_failures += 1
        self._runtime.log.warning("failed to save changes; retrying", error=str(error))

    def _note_snapshot_error(self, error: Exception) -> None:
        self._write_failures += 1
        self._note_snapshot_problem(f"the snapshot could not be saved: {error}")

    def _note_snapshot_problem(self, problem: str) -> None:
        if problem != self._snapshot_problem:
            self._runtime.log.error("failed to start a new generation; retrying", error=problem)
        self._snapshot_problem = problem


async def _check_unfenced(source: Source) -> None:
    if await is_fenced(source):
        raise Unavailable(Code.UNAVAILABLE, FENCED)
