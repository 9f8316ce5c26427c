"""Continuous backup: writes a replicator's changes to an archive, starts new generations and deletes expired ones."""

from __future__ import annotations

import shutil
from functools import partial
from pathlib import Path
from typing import Final

import trio

from trioetcd.client import Client, EtcdError
from trioetcd.standby.archive import (
    SEGMENT_BYTES,
    SNAPSHOT,
    BackupError,
    Generation,
    SegmentWriter,
    generation_paths,
    staging_path,
)
from trioetcd.standby.replicator import Replicator
from trioetcd.standby.source import Runtime, Source, is_permanent
from trioetcd.storage.changes import Changes, Diverged
from trioetcd.storage.filesystem import OsFileSystem

_RETRY_SECONDS: Final = 1.0
_RESTART_SECONDS: Final = 60.0
"""The minimum time between unplanned snapshots, which limits disk use if the source keeps diverging."""


class Backup:
    def __init__(
        self,
        *,
        source: Client,
        directory: Path,
        snapshot_seconds: float,
        retention_seconds: float,
        runtime: Runtime,
        segment_bytes: int = SEGMENT_BYTES,
    ) -> None:
        self._client = source
        self._directory = directory
        self._snapshot_seconds = snapshot_seconds
        self._retention_seconds = retention_seconds
        self._runtime = runtime
        self._segment_bytes = segment_bytes
        self._filesystem = OsFileSystem()

    async def run(self) -> None:
        """Back up until cancelled. Raises disk errors, `DirectoryInUse` and permanent `EtcdError`s."""
        runtime, restart_at = self._runtime, trio.current_time()
        self._filesystem.make_directory(self._directory)
        with self._filesystem.lock(self._directory):
            writer: SegmentWriter | None = await runtime.run_blocking(self._resume)
            while True:
                try:
                    if writer is None:
                        await trio.sleep_until(restart_at)
                        source = Source(self._client, runtime)
                        writer = await self._publish(await self._download(source), source, history=None)
                        restart_at = trio.current_time() + _RESTART_SECONDS
                    writer = await self._record(writer)
                except Diverged as error:
                    runtime.log.error("the backup has a gap; starting from a new snapshot", error=str(error))
                    writer = None
                except EtcdError as error:
                    if is_permanent(error):
                        raise
                    runtime.log.warning("the backup was interrupted", error=error.message)
                    await trio.sleep(_RETRY_SECONDS)

    def _resume(self) -> SegmentWriter | None:
        paths = generation_paths(self._directory)
        if not paths:
            return None
        try:
            generation = Generation(paths[-1])
            generation.check_snapshot()
            return SegmentWriter(generation, self._segment_bytes)
        except BackupError as error:
            self._runtime.log.error("the last generation is damaged; starting from a new snapshot", error=str(error))
            return None

    async def _record(self, writer: SegmentWriter) -> SegmentWriter:
        """Record a generation until it overlaps the next snapshot. Return the writer of the next generation."""
        runtime, manifest = self._runtime, writer.generation.manifest
        source = Source(self._client, runtime, manifest.source_id)

        async def write(changes: Changes) -> None:
            await runtime.run_blocking(partial(writer.append, changes))

        replicator = Replicator(source=source, write=write, position=writer.position, runtime=runtime)
        try:
            async with replicator.running():
                runtime.log.info(
                    "recording changes", path=str(writer.generation.path), revision=writer.position.revision
                )
                await runtime.run_blocking(self._delete_expired)
                age_seconds = max(runtime.now_ms() - manifest.created_ms, 0) / 1000
                await trio.sleep(max(self._snapshot_seconds - age_seconds, 0))
                staged = await self._download(source)
                await replicator.catch_up()
        finally:
            with trio.CancelScope(shield=True):
                await runtime.run_blocking(writer.save_manifest)
        return await self._publish(staged, source, history=manifest.history)

    async def _download(self, source: Source) -> Path:
        staged: Path = await self._runtime.run_blocking(partial(staging_path, self._directory))
        self._filesystem.make_directory(staged)
        self._filesystem.create(staged / SNAPSHOT).close()  # readable only by its owner
        with (staged / SNAPSHOT).open("wb") as file:
            await source.download(file)
        return staged

    async def _publish(self, staged: Path, source: Source, *, history: int | None) -> SegmentWriter:
        created_ms = self._runtime.now_ms() + 1
        publish = partial(
            Generation.publish, staged, source_id=source.cluster_id, history=history, created_ms=created_ms
        )
        return SegmentWriter(await self._runtime.run_blocking(publish), self._segment_bytes)

    def _delete_expired(self) -> None:
        """Delete the generations before the newest intact snapshot that is older than the retention period."""
        oldest_ms = self._runtime.now_ms() - 1000 * self._retention_seconds
        paths = generation_paths(self._directory)
        while len(paths) > 1:
            try:
                generation = Generation(paths.pop())
                if generation.manifest.created_ms > oldest_ms:
                    continue
                generation.check_snapshot()
            except BackupError as error:
                self._runtime.log.error("a generation is damaged", error=str(error))
                continue
            for path in paths:
                shutil.rmtree(path.rename(staging_path(self._directory)))
                self._runtime.log.info("deleted an expired generation", path=str(path))
            return
