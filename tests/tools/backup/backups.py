"""Backs up a cluster in memory to real files, and reads them with the real commands."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner

from tests.harness.memory_bucket import MemoryBucket
from tests.harness.object_storage import new_key
from tests.tools.standby.rig import Pair
from trioetcd.cli.backup.commands import backup
from trioetcd.client.blocks import background
from trioetcd.scheduling.slicing import run_to_completion
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.etcd_files.source import open_source
from trioetcd.storage.etcd_files.state import engine_pairs
from trioetcd.storage.machine import StateMachine
from trioetcd.tools.backup.archive import format_time
from trioetcd.tools.backup.generation import Archive, Generation
from trioetcd.tools.backup.job import Backup, BackupStatus
from trioetcd.tools.backup.recording import Schedule
from trioetcd.tools.backup.stores import Cipher, Store
from trioetcd.tools.backup.stores.directory import Directory
from trioetcd.tools.backup.stores.encryption import encrypt_to


def hash_of(snapshot: Path) -> int:
    engine = MemoryEngine()
    with open_source(snapshot) as source:
        engine.write(list(engine_pairs(source.database)))
    return run_to_completion(StateMachine.open(engine=engine).store.compaction_hashes.for_revision(0)).hash


class Backups:
    def __init__(self, pair: Pair) -> None:
        self.pair = pair
        self.path: Path | str = pair.snapshot.with_name("backup")
        self.store: Store = Directory(self.path)
        self.first = self.path / "generation-000001"
        self.output = pair.snapshot.with_name("restored.snap")
        self.key = pair.snapshot.with_name("backup.key")
        self.encrypt: Cipher | None = None
        self.read_flags: list[str] = []
        self.clock_error_seconds = 0.0

    def use_objects(self, monkeypatch: pytest.MonkeyPatch) -> MemoryBucket:
        self.store = store = MemoryBucket()
        monkeypatch.setattr("trioetcd.cli.backup.reading.open_store", lambda _: store)
        return store

    def use_encryption(self) -> None:
        self.encrypt, self.read_flags = encrypt_to([new_key(self.key)]), [f"--identity={self.key}"]

    def now(self, offset_seconds: float = 0) -> str:
        """Return the true time."""
        return format_time(self.pair.runtime.now_ms() + int(1000 * offset_seconds))

    def job(self, **options: float) -> Backup:
        runtime = self.pair.runtime
        return Backup(
            source=self.pair.source_client,
            store=self.store,
            schedule=Schedule(**{"snapshot_seconds": 1000, "retention_seconds": 1e6, "segment_bytes": 1000} | options),
            runtime=runtime._replace(wall_seconds=lambda: runtime.wall_seconds() + self.clock_error_seconds),
            encrypt=self.encrypt,
        )

    @asynccontextmanager
    async def recording(self, **options: float) -> AsyncIterator[None]:
        self._job = self.job(**options)
        async with background() as nursery:
            nursery.start_soon(self._job.run)
            await trio.sleep(0.1)
            yield
            await trio.sleep(0.3)

    def status(self) -> BackupStatus:
        return self._job.status()

    def numbers(self) -> list[int]:
        return Archive(self.store).numbers()

    def generation(self, number: int) -> Generation:
        return Archive(self.store).open(number)

    async def write(self, count: int) -> None:
        for number in range(count):
            await self.pair.source_client.put("k", str(number))
            await trio.sleep(0.1)

    def verify(self, code: int = 0, *flags: str) -> str:
        return self._run(code, "verify", str(self.path), *flags)

    def list(self, *flags: str, code: int = 0) -> str:
        return self._run(code, "list", str(self.path), *flags)

    def log(self, *flags: str, code: int = 0) -> str:
        return self._run(code, "log", str(self.path), *flags)

    def restore(self, *flags: str, code: int | None = 0) -> str:
        self.output.unlink(missing_ok=True)
        output = self._run(code, "restore", str(self.path), str(self.output), *flags)
        assert [*self.output.parent.glob("*restore*")] == ([self.output] if "Restored" in self.stdout else [])
        return output

    def complete_until(self) -> str:
        return self.restore().split()[-1].rstrip(".")

    def restored_hash(self, *flags: str) -> int:
        self.restore(*flags)
        return hash_of(self.output)

    def _run(self, code: int | None, *arguments: str) -> str:
        result = CliRunner().invoke(backup, [*arguments, *self.read_flags], catch_exceptions=False)
        assert code in (None, result.exit_code), result.output
        self.stdout = result.stdout
        return result.output
