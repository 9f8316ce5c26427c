"""Records the source's changes in one generation of a backup.

    Replicator --> buffer --(every upload interval)--> GenerationWriter

The two halves retry independently. While the store is unavailable the buffer fills, and then the replicator waits.

A third task checks that the store still has the generation's files. If it does not, the recording keeps following the
source, which proves that the next snapshot belongs to the same history. It also keeps writing while that works, because
a file that is only unreadable may come back.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from math import inf
from typing import Final, NamedTuple

import trio

from trioetcd.api import messages as m
from trioetcd.client import Client, EtcdError, Unavailable
from trioetcd.client.blocks import background
from trioetcd.storage.changes import Changes, Diverged
from trioetcd.storage.identity.history import History, Relation, compare
from trioetcd.tools.backup.archive import BackupError, SourceHash, Summary, encode_record
from trioetcd.tools.backup.archive_writer import SEGMENT_BYTES, GenerationWriter
from trioetcd.tools.backup.clock import SteadyClock
from trioetcd.tools.standby.history_reader import fetch_history
from trioetcd.tools.standby.replicator import Replicator
from trioetcd.tools.standby.snapshots import Position
from trioetcd.tools.standby.source import SCAN_SECONDS, Runtime, Source, is_permanent
from trioetcd.util.delays import DoublingDelay

RETRY_SECONDS: Final = 1.0
FENCED: Final = (
    "the source has a CORRUPT alarm: it is fenced or corrupt. If a standby was promoted, back up that cluster instead"
)
CHECK_SECONDS: Final = 60.0
SEGMENTS_MAX: Final = 10_000
"""A generation with more gets a successor early. Each check lists all of its files, 1,000 per request."""
_RECHECK_SECONDS: Final = 20.0
_RETRY_SECONDS_MAX: Final = 15.0
_REHASH_SECONDS: Final = 60.0
_HISTORY_SECONDS: Final = 10.0
"""A cluster that is being upgraded can acquire its identity in the middle of a term."""
_BUFFER_BYTES_MAX: Final = 16 << 20


class Schedule(NamedTuple):
    snapshot_seconds: float
    retention_seconds: float
    upload_seconds: float = 0.0
    hash_seconds: float = 3600.0
    segment_bytes: int = SEGMENT_BYTES


class RecordingProgress(NamedTuple):
    revision: int
    synced_at: float
    """No later revision was committed before this time on Trio's clock."""


class Unproven(Diverged):
    """Nothing shows whether the source still has the recorded history, so its changes must not be appended to it."""


def is_fenced(status: m.StatusResponse) -> bool:
    """Return whether the source has a CORRUPT alarm. Listing the alarms instead would write to the source's log."""
    return any("CORRUPT" in error for error in status.errors)


async def retry[T](work: Callable[[], Awaitable[T]], report: Callable[[OSError], None]) -> T:
    """Repeat a request until the store accepts it."""
    delay = DoublingDelay(RETRY_SECONDS, _RETRY_SECONDS_MAX)
    while True:
        try:
            return await work()
        except OSError as error:
            report(error)
        await trio.sleep(delay.next_seconds())


class Recording:
    def __init__(
        self,
        writer: GenerationWriter,
        position: Position,
        history: History,
        *,
        is_resumed: bool,
        client: Client,
        schedule: Schedule,
        clock: SteadyClock,
        runtime: Runtime,
        report: Callable[[OSError], None],
    ) -> None:
        """`report` is called with each error of the store."""
        self.number = writer.number
        self.manifest = writer.manifest
        self.history = history
        self.stored = RecordingProgress(position.revision, -inf)
        self.divergence: Diverged | None = None
        self.is_fenced = False
        self.problem = ""
        """The last error of the source or the store, until the next write succeeds."""
        self.damage = ""
        """Why the generation cannot be restored."""
        self.checked_at = trio.current_time()
        """When the store last had every file."""
        self.check_problem = ""
        self._is_abandoned = False  # records are dropped, so the damage is permanent
        self._writer = writer
        self._position = position  # of the last buffered record
        self._source = Source(client, runtime, writer.manifest.source_id)
        self._schedule = schedule
        self._clock = clock
        self._runtime = runtime
        self._report = report
        self._buffer = bytearray()
        self._summary: Summary | None = None  # of the buffer
        self._new_histories: list[History] = []
        self._term = 0  # in which the history was last read
        self._history_at = -inf
        self._has_connected = is_resumed
        self._batch: tuple[bytes, Summary, RecordingProgress] | None = (
            None  # taken from the buffer, and not known to be stored
        )
        self._synced_at = -inf
        self._compact_revision = 1
        self._hash_at = -inf
        self._following = trio.CancelScope()
        self._changed = trio.Event()

    async def run(self) -> None:
        """Record until `stop` is called or the source diverges, then write the remaining records.

        Raises permanent `EtcdError`s, and `BackupError` if another process writes to the generation.
        """
        try:
            async with background() as checking:
                checking.start_soon(self._check_periodically)
                async with background() as writing:
                    writing.start_soon(self._write_periodically)
                    with self._following:
                        await self._follow()
                await retry(self._finish, self._note_store_error)
        except trio.Cancelled, EtcdError:
            with trio.CancelScope(shield=True):
                try:
                    await self._finish()
                except (OSError, BackupError) as error:
                    self._runtime.log.error("the last changes were not saved", error=str(error))
            raise

    @property
    def revision(self) -> int:
        """The last revision that was received."""
        return self._position.revision

    def stop(self) -> None:
        self._following.cancel()

    def abandon(self) -> None:
        """Write nothing more to a damaged generation."""
        self._is_abandoned = True

    async def check(self) -> None:
        """Check the stored files, and update `damage`, `checked_at` and `check_problem`."""
        started_at, log = trio.current_time(), self._runtime.log.bind(generation=self._writer.name)
        try:
            await self._runtime.run_blocking(self._writer.check)
        except BackupError as error:
            if not self.damage:
                log.error("the generation cannot be restored; taking a new snapshot", error=str(error))
            self.damage, self.check_problem = str(error), ""
        except OSError as error:
            log.warning("failed to check the stored files; retrying", error=str(error))
            self.check_problem = str(error)
        else:
            if not self._is_abandoned:
                self.damage, self.checked_at, self.check_problem = "", started_at, ""
        self._notify()

    async def wait_needs_successor(self) -> None:
        await self._wait_until(lambda: self._has_failed or self._writer.segment_count >= SEGMENTS_MAX)

    async def wait_stored(self, revision: int) -> None:
        """Wait until `revision` is in the store, or this generation has failed."""
        await self._wait_until(lambda: self.stored.revision >= revision or self._has_failed)

    @property
    def _has_failed(self) -> bool:
        return self.divergence is not None or bool(self.damage)

    async def wait_diverged(self) -> None:
        await self._wait_until(lambda: self.divergence is not None)

    async def wait_synced(self) -> None:
        """Wait until every revision committed so far has been received, or the source has diverged."""
        now = trio.current_time()
        await self._wait_until(lambda: self._synced_at >= now or self.divergence is not None)

    async def wait_following(self, revision: int) -> None:
        """Wait until the source has accepted this recording and `revision` was received, or the source has diverged."""
        await self._wait_until(
            lambda: (self._synced_at > -inf and self.revision >= revision) or self.divergence is not None
        )

    async def _follow(self) -> None:
        log = self._runtime.log
        while True:
            replicator = Replicator(
                source=self._source, write=self._add, position=self._position, runtime=self._runtime
            )
            try:
                await self._check_source()
                async with replicator.running():
                    self._has_connected, self._term = True, 0
                    log.info("recording changes", generation=self._writer.name, revision=self._position.revision)
                    while True:
                        await trio.sleep_until(self._hash_at)
                        await self._add_hash(replicator)
            except Diverged as error:
                log.error("the generation cannot continue", generation=self._writer.name, error=str(error))
                self.divergence, self.problem = error, str(error)
                self._notify()
                return
            except EtcdError as error:
                if is_permanent(error):
                    raise
                log.warning("the backup was interrupted", error=error.message)
                self.problem = error.message
            except OSError as error:  # reading users and roles needs a temporary file
                self._note_store_error(error)
            await trio.sleep(RETRY_SECONDS)

    async def _check_source(self) -> None:
        """Without an identity, the replicator's only evidence is the last revision, which a compaction can hide."""
        await self._source.head()
        history, relation = await self._compare_history()
        if relation is Relation.CONTINUES:  # revisions after a forced start or a restore would contradict the old one
            self._adopt(history)
        revision, is_compacted = self.revision, self._source.is_compacted
        is_in_doubt = relation is Relation.UNKNOWN and self._has_connected and revision > 1
        if is_in_doubt and await is_compacted(revision - 1) and not await is_compacted(revision):
            raise Unproven(f"revision {revision} was compacted, so it cannot show that the source is still the same")

    async def _compare_history(self) -> tuple[History, Relation]:
        known, revision = self.history, self.revision
        history = await fetch_history(self._source.client)
        relation = compare(known, revision, history)
        if relation is Relation.DIVERGED:
            raise Diverged(
                f"the source was wiped, restored or rolled back, and lacks revision {revision} of the backup"
            )
        return history, relation

    async def _add(self, changes: Changes) -> None:
        # Buffered records are written even after the replicator stops, so they count as durable for it.
        age_seconds, now = (changes.observed_ms - changes.synced_ms) / 1000, trio.current_time()
        is_timed = self._clock.is_settled and age_seconds >= 0
        if changes.synced_ms and (await self._check_fence() or not is_timed):
            return
        await self._wait_until(lambda: len(self._buffer) < _BUFFER_BYTES_MAX)
        if not is_timed:
            changes.observed_ms = 0
        if changes.synced_ms:
            self._synced_at = max(self._synced_at, now - age_seconds)
        self._buffer += encode_record(changes)
        self._position = self._position.after(changes)
        self._summary = Summary.of(changes).after(self._summary)
        self._compact_revision = max(self._compact_revision, changes.compact_revision)
        self._notify()

    async def _check_fence(self) -> bool:
        """A fenced source has no new revisions, but its successor may, so the backup must not claim to be current."""
        status = await self._source.call(m.StatusRequest())
        await self._follow_history(status.raftTerm)
        was_fenced, self.is_fenced = self.is_fenced, is_fenced(status)
        if self.is_fenced and not was_fenced:
            self._runtime.log.warning(FENCED)
        return self.is_fenced

    async def _follow_history(self, term: int) -> None:
        """Each election extends the identity. The unbroken watch shows that the new one describes this recording."""
        if term != self._term or trio.current_time() >= self._history_at:
            try:
                history, _ = await self._compare_history()
            except Unavailable as error:  # on a slow link, restarting the watch would never get past a large revision
                self._runtime.log.warning("failed to read the identity of the source's history", error=error.message)
                return
            self._term, self._history_at = term, trio.current_time() + _HISTORY_SECONDS
            self._adopt(history)

    def _adopt(self, history: History) -> None:
        if history and (history.origin, history.branches) != (self.history.origin, self.history.branches):
            self.history = history
            self._new_histories[1:] = [history]  # the first may be in the middle of a write

    async def _add_hash(self, replicator: Replicator) -> None:
        self._hash_at = trio.current_time() + min(self._schedule.hash_seconds, _REHASH_SECONDS)
        await replicator.catch_up()
        response = await self._source.call(m.HashKVRequest(), SCAN_SECONDS)
        revision, compacted = response.hash_revision or response.header.revision, max(response.compact_revision, 1)
        await replicator.catch_up()
        await replicator.sync_compaction()
        # A hash depends on the compact revision, and the compact revision itself has one only while it is the latest.
        if compacted == self._compact_revision and (compacted < revision or revision == self._position.revision):
            self._buffer += encode_record(SourceHash(revision, response.hash))
            if self._summary is None and self._clock.is_settled:  # a batch without a time could never be skipped
                self._summary = Summary.of(Changes(observed_ms=self._runtime.now_ms() + 1))
            self._hash_at = trio.current_time() + self._schedule.hash_seconds
            self._notify()

    async def _check_periodically(self) -> None:
        while True:
            await trio.sleep(_RECHECK_SECONDS if self.check_problem else CHECK_SECONDS)
            await self.check()

    async def _write_periodically(self) -> None:
        due = -inf
        while True:
            await self._wait_until(lambda: bool(self._buffer))
            with trio.move_on_at(due):
                await self._wait_until(lambda: len(self._buffer) >= _BUFFER_BYTES_MAX)
            due = trio.current_time() + self._schedule.upload_seconds
            await retry(self._write_batch, self._note_store_error)

    async def _write_batch(self) -> None:
        if self._batch is None:
            summary, self._summary = (self._summary or Summary())._replace(revision=self.revision), None
            self._batch = (bytes(self._buffer), summary, RecordingProgress(self.revision, self._synced_at))
            self._buffer.clear()
            self._notify()
        while self._new_histories:
            await self._write(partial(self._writer.write_history, self._new_histories[0]))
            del self._new_histories[0]
        data, summary, progress = self._batch
        await self._write(partial(self._writer.write_records, data, summary))
        self._batch, self.stored, self.problem = None, progress, str(self.divergence or "")
        self._notify()

    async def _finish(self) -> None:
        while self._batch is not None or self._buffer:
            await self._write_batch()
        await self._write(self._writer.finish_segment)

    async def _write(self, write: Callable[[], None]) -> None:
        """A write to a lost file never succeeds, and retrying it would stall the replicator."""
        try:
            if not self._is_abandoned:
                await self._runtime.run_blocking(write)
        except OSError as error:
            if not self.damage:
                raise
            self._note_store_error(error)
            self.abandon()

    def _note_store_error(self, error: OSError) -> None:
        self.problem = str(error)
        self._report(error)

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await self._changed.wait()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = trio.Event()
