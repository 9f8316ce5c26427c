"""Steps that damage files or fail syncs. The engine must report it, and never return wrong data."""

from __future__ import annotations

import os
import shutil
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from tests.storage.model.engine_steps import EngineSteps
from tests.storage.model.scenario import Crash, expect_same
from trioetcd.storage.engine import EngineDamage, LevelEngine
from trioetcd.storage.engine.leveldb_check import manifest_of


class DamageSteps(EngineSteps):
    def fail_sync(self) -> None:
        step = self.random.choice(
            [self.barrier, self.write_synced, self.install, self.install, self.restart, self.tidy]
        )
        is_write = step in (self.barrier, self.write_synced)
        self.fail_a_sync(3 if is_write else self.random.choice([5, 40]))
        try:
            with suppress(Crash):
                step()
        except EngineDamage:
            if is_write:  # the kernel may have dropped the data, so a later sync would wrongly succeed
                with suppress(EngineDamage):
                    self.engine.base.write([], sync=self.random.random() < 0.5)
                    raise AssertionError("a write was accepted after a failed sync") from None
            raise
        assert not self.has_sync_failed or step == self.tidy, (
            "a failed sync was ignored"
        )  # unless it only affected a temporary copy
        raise Crash

    def damage_a_copy(self) -> None:
        """Damage one file. Reading must then fail, or return contents that lack nothing durable."""
        copy = self.disk.root.with_name("damaged")
        self.write_and_flush()
        self.random.choice([self.engine.barrier(), partial(self.engine.base.write, [], sync=True)])()
        self.promise(self.flushed)
        self.forget_failure()
        files = _files(self.directory / "db")
        if files != _files(self.directory / "db"):
            return  # LevelDB's thread is at work, so no single moment may have had these files
        for _ in range(4):
            copy.mkdir()
            for name, data in files.items():
                (copy / name).write_bytes(data)
            (self._check_damaged if self.random.random() < 0.85 else self._check_damaged_while_open)(copy)
            shutil.rmtree(copy)

    def damage_a_new_database(self) -> None:
        """A database that has never been reopened must verify its tables like any other."""
        path = self.disk.root.with_name("damaged")
        self.write_and_flush()
        self.forget_failure()
        pairs = sorted(self.contents.items())
        with closing(LevelEngine.open(path, create=True)) as engine:
            engine.write(pairs)
            engine.compact()
            engine.settle()
            if names := [f"{table.number:06}.ldb" for table in manifest_of(path).tables]:
                self._check_contents_or_failure(engine, self._damage(path, names, ["flip"]))
        shutil.rmtree(path)

    def _damage(self, directory: Path, patterns: list[str], kinds: list[str]) -> str:
        random = self.random
        path = random.choice(sorted(directory.glob(random.choice(patterns))) or [directory / "CURRENT"])
        data, kind = bytearray(path.read_bytes()), random.choice(kinds)
        offset = random.randrange(len(data) or 1)
        offset = random.choice([offset, offset, 0, len(data) - 1 - offset % 40])
        if kind == "remove" or not data:
            path.unlink()
        elif kind == "truncate":
            os.truncate(path, max(offset, 0))
        else:
            data[offset % len(data)] ^= 1 << random.randrange(8)
            with path.open("r+b") as file:  # without truncating, because LevelDB may have mapped it
                file.write(data)
        return f"after a {kind} of {path.name} at {offset}"

    def _check_damaged(self, copy: Path) -> None:
        patterns = ["*.ldb", "*.ldb", "*.log", "*.log", "*.log", "MANIFEST-*", "MANIFEST-*", "CURRENT", "SYNCED"]
        what = self._damage(copy, patterns, ["flip", "flip", "truncate", "remove"])
        files = _files(copy)
        try:
            engine = LevelEngine.open(copy, create=self.random.random() < 0.3)
        except EngineDamage:
            assert _files(copy) == files, f"a refused database was modified {what}"
            return
        with closing(engine):
            self._check_contents_or_failure(engine, what)

    def _check_contents_or_failure(self, engine: LevelEngine, what: str) -> None:
        for reader in (engine, engine.view()):
            with suppress(EngineDamage):
                self.check_keys(reader, self.contents, list(self.contents)[:3000])
        for reader in (engine, engine.view()):
            with suppress(EngineDamage):
                expect_same(what, reader.range(b"", None), sorted(self.contents.items()))
        with suppress(EngineDamage):  # a merge must not turn detectable damage into wrong data
            engine.compact()
            expect_same(f"after a merge {what}", engine.range(b"", None), sorted(self.contents.items()))

    def _check_damaged_while_open(self, copy: Path) -> None:
        """Reading a truncated table would crash the process, so `check_files` must find it first."""
        with closing(LevelEngine.open(copy, create=False)) as engine:
            engine.settle()
            if names := [f"{table.number:06}.ldb" for table in manifest_of(copy).tables]:
                what = self._damage(copy, names, ["truncate", "remove"])
                with suppress(EngineDamage):
                    engine.check_files()
                    raise AssertionError(f"check_files found nothing {what}")


def _files(directory: Path) -> dict[str, bytes]:
    """Return the files that hold data or describe it."""
    files = {}
    for path in directory.iterdir():
        if not path.name.startswith(("LOG", "LOCK", "lost+found")):
            with suppress(FileNotFoundError):  # LevelDB's thread has deleted it
                files[path.name] = path.read_bytes()
    return files
