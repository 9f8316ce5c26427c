"""Steps that damage files. The engine must report it, and never return wrong data."""

import os
import shutil
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from tests.storage.model.engine_steps import EngineSteps, files_of
from tests.storage.model.scenario import expect_same
from trioetcd.storage.engine import EngineDamage, EngineMissing, LevelEngine
from trioetcd.storage.engine.buffered import BufferedEngine
from trioetcd.storage.engine.leveldb_check import manifest_of
from trioetcd.storage.engine.leveldb_format import Broken, read_payloads
from trioetcd.storage.engine.leveldb_table import _data_blocks, table_path


class DamageSteps(EngineSteps):
    def damage_a_copy(self) -> None:
        """Damage one file. Reading must then fail, or return contents that lack nothing durable."""
        copy = self.disk.root.with_name("damaged")
        self.write_and_flush()
        self.random.choice([self.engine.barrier(), partial(self.engine.base.write, [], sync=True)])()
        self.promise(self.flushed)
        self.forget_failure()
        files = files_of(self.directory / "db")
        if files != files_of(self.directory / "db"):
            return  # LevelDB's thread is at work, so no single moment may have had these files
        self.disk.stall_ms.value = 0
        for _ in range(8):
            copy.mkdir()
            for name, data in files.items():
                (copy / name).write_bytes(data)
            self.random.choice([*[self._check_damaged] * 8, self._check_damaged_while_open, self._check_lost])(copy)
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
            if tables := manifest_of(path).tables:
                table = self.random.choice(tables)
                file = table_path(path, table.number)
                # The filter and the index follow the data. Their damage can mislead a lookup:
                # see tests/storage/engine/test_lost_records.py.
                data_bytes = max(offset + size for _, offset, size in _data_blocks(file.read_bytes()))
                offset = self.random.randrange(data_bytes)
                self._check_contents_or_failure(engine, self._flip(file, offset))
                with suppress(EngineDamage):  # after a careless merge, only a full scan would still fail, by its tally
                    self.check_keys(engine, self.contents, list(self.contents)[:3000])
        shutil.rmtree(path)

    def _damage(self, directory: Path, patterns: list[str], kinds: list[str]) -> str:
        random = self.random
        path = random.choice(sorted(directory.glob(random.choice(patterns))) or [directory / "CURRENT"])
        data, kind = path.read_bytes(), random.choice(kinds)
        offset = random.randrange(len(data) or 1)
        offset = random.choice([offset, offset, 0, len(data) - 1 - offset % 40])
        if path.suffix == ".log" and random.random() < 0.4:  # between two batches, where no checksum notices
            with suppress(Broken):  # it may have been copied during a write
                offset = random.choice([0, *(end for _, end in read_payloads(data))])
        if kind == "remove" or not data:
            path.unlink()
        elif kind == "truncate":
            os.truncate(path, max(offset, 0))
        elif kind == "wipe":
            start = offset % len(data) // 512 * 512
            end = min(len(data), random.choice([start + 512, len(data)]))
            path.write_bytes(data[:start] + bytes(end - start) + data[end:])
        elif kind == "extension":
            path.write_bytes(data + random.choice([bytes, random.randbytes])(random.choice([1, 7, 4096])))
        else:
            return self._flip(path, offset % len(data))
        return f"after a {kind} of {path.name} at {offset}"

    def _flip(self, path: Path, offset: int) -> str:
        with path.open("r+b") as file:  # without truncating, because LevelDB may have mapped it
            (byte,) = os.pread(file.fileno(), 1, offset)
            os.pwrite(file.fileno(), bytes([byte ^ 1 << self.random.randrange(8)]), offset)
        return f"after a flip of {path.name} at {offset}"

    def _check_lost(self, copy: Path) -> None:
        """A database is created only on request, and never in place of one that has left any data."""
        kept = self.random.choice(["", ".ldb", ".log"])
        for path in copy.iterdir():
            if not kept or path.suffix != kept:
                path.unlink()
        files = files_of(copy)
        with suppress(EngineMissing):
            LevelEngine.open(copy, create=any(files.values()) and self.random.random() < 0.7).close()
            raise AssertionError(f"a lost database was replaced with an empty one; it had left {[*files]}")
        assert files_of(copy) == files, "the remains of a lost database were modified"

    def _check_damaged(self, copy: Path) -> None:
        patterns = ["*.ldb", "*.ldb", "*.log", "*.log", "*.log", "MANIFEST-*", "MANIFEST-*", "CURRENT", "SYNCED"]
        what = self._damage(copy, patterns, [*["flip", "flip", "truncate", "remove"] * 2, "wipe", "extension"])
        files = files_of(copy)
        try:
            engine = LevelEngine.open(copy, create=self.random.random() < 0.3)
        except EngineDamage:
            assert files_of(copy) == files, f"a refused database was modified {what}"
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
        if ".ldb" not in what:
            return
        with suppress(EngineDamage):  # a merge must not turn detectable damage into wrong data
            engine.compact()
            expect_same(f"after a merge {what}", engine.range(b"", None), sorted(self.contents.items()))

    def _check_damaged_while_open(self, copy: Path) -> None:
        """Reading a truncated table would crash the process, so `check_files` must find it first."""
        with closing(BufferedEngine(LevelEngine.open(copy, create=False))) as engine:
            engine.settle()
            if names := [f"{table.number:06}.ldb" for table in manifest_of(copy).tables]:
                what = self._damage(copy, names, ["truncate", "remove"])
                with suppress(EngineDamage):
                    engine.check_files()
                    raise AssertionError(f"check_files found nothing {what}")
