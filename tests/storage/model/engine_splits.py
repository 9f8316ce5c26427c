"""Steps that try to revive deleted keys through LevelDB issue 887, and that check the parsers behind its repair."""

import shutil
from contextlib import closing

from tests.storage.model.engine_maintenance import MaintenanceSteps
from tests.storage.model.engine_steps import apply
from tests.storage.model.scenario import expect_same
from trioetcd.storage.engine import LevelEngine
from trioetcd.storage.engine.binding import plyvel
from trioetcd.storage.engine.leveldb_check import manifest_of
from trioetcd.storage.engine.leveldb_format import Table, Version, read_changes, read_payloads
from trioetcd.storage.engine.leveldb_splits import split_keys
from trioetcd.storage.engine.leveldb_table import find_fault, find_version, table_path

_SPLIT_KEYS = 6000  # with long keys and their deletion markers, enough for three tables
_TABLE_BYTES = 1 << 20  # LevelDB's minimum


def _flush(database: plyvel.DB) -> None:
    database.compact_range(start=b"\xff" * 9, stop=b"\xff" * 9)


class SplitSteps(MaintenanceSteps):
    is_large: bool

    def write_splittable(self) -> list[bytes]:
        """Write keys for several tables, so that a table can end between two versions of a key."""
        if self.is_large and self.random.random() < 0.5:
            self.write_many(_SPLIT_KEYS)
            return []
        keys = sorted(b"s" + self.random.randbytes(4200) + bytes(2000) for _ in range(260))  # one block each
        self.used_keys += keys[::20]
        self.write([(key, self.random.randbytes(self.random.randint(10, 100))) for key in keys])
        return keys

    def reclaim_under_a_view(self) -> None:
        keys = self.write_splittable()
        self.flush()
        self.open_view()
        self.write_and_flush([(key, None) for key in keys] or self.many_deletions())
        self.engine.compact()
        self.use_reader()
        self.close_readers()
        self.compact_in_pieces()

    def run_earlier_release(self) -> None:
        """Delete keys under a LevelDB snapshot, which leaves tables that can revive them. Then change some again."""
        random, keys = self.random, self.write_splittable()
        self.flush()
        self.close()
        self.forget_failure()
        keys = changed = keys or [key for key, _ in self.many_deletions()]
        options = {"max_file_size": 1 << 20, "compression": random.choice([None, "snappy"])}
        with closing(plyvel.DB(str(self.directory / "db"), **options)) as database:
            snapshot = database.snapshot()
            for number in range(random.randint(1, 5)):
                values = [None, b"again"] if number else [None, None, None, b"new"]
                with database.write_batch() as batch:
                    for key, value in self.record([(key, random.choice(values)) for key in changed]):
                        batch.delete(key) if value is None else batch.put(key, value)
                if not number:
                    database.compact_range(start=b"", stop=b"\xff\xff")
                elif random.random() < 0.4:  # leave the log for a new table, or rewrite only one of the old tables
                    database.compact_range(start=(key := random.choice([b"\xff\xff", *keys[::100]])), stop=key)
                edges = {table.largest for table in manifest_of(self.directory / "db").tables}
                changed = [key for key in keys if random.random() < (0.6 if key in edges else 0.02)]
        snapshot.close()
        self.disk.sync_all()
        self.durable = len(self.batches)
        self.forget_moments()
        self.open()
        self.maybe_crash()
        self.compact_in_pieces()
        self.write([(key, None) for key in keys])

    def open_split_tables(self) -> None:
        """Build a database in which keys are certain to span two tables, and merge each first table by itself."""
        random, path, contents = self.random, self.disk.root.with_name("split"), {}
        groups = [b"%d" % number for number in range(random.randint(1, 2))]
        keys = [group + b"split" + random.randbytes(3000) + bytes(random.choice([0, 100])) for group in groups]
        options = {"max_file_size": _TABLE_BYTES, "block_size": 1024, "compression": random.choice([None, "snappy"])}

        def change(database: plyvel.DB, key: bytes, value: bytes | None) -> None:
            apply(contents, [(key, value)])
            database.delete(key) if value is None else database.put(key, value)

        with closing(plyvel.DB(str(path), create_if_missing=True, **options)) as database:
            for number, (group, key) in enumerate(zip(groups, keys, strict=True)):
                # A table ends with the entry that fills it, and the next starts with that key's old version.
                change(database, group + b"filler", random.randbytes(_TABLE_BYTES - 1500 - 3100 * bool(number)))
                change(database, key, b"old")
            _flush(database)
            snapshot = database.snapshot()
            for key in keys:
                change(database, key, random.choice([None, None, b"new"]))
            database.compact_range(start=b"", stop=b"\xff")
            for _ in range(random.randrange(4)):
                change(database, random.choice([*keys, b"0"]), random.choice([None, b"again"]))
                if random.random() < 0.4:
                    database.compact_range(start=b"0", stop=b"0")
        snapshot.close()
        self.steps["split key"] += len(split_keys(manifest_of(path).tables))
        for round_number in range(2):
            with closing(LevelEngine.open(path, create=False)) as engine:
                if round_number or random.random() < 0.3:
                    engine.write(deletions := [(random.choice(keys), None)])
                    apply(contents, deletions)
                for group in random.sample(groups, len(groups)):
                    engine.compact(group + b"filler", group + b"filler")
                expect_same("after merging split tables", engine.range(b"", None), sorted(contents.items()))
        shutil.rmtree(path)

    def parse_files(self) -> None:
        """Let LevelDB write a log and tables with several versions of each key, and read them without it."""
        random, path = self.random, self.disk.root.with_name("parsed")
        words = [random.randbytes(random.choice([1, 5, 12, 70, 300])) for _ in range(6)]
        keys = [b"".join(random.choices(words, k=random.randint(1, 4))) for _ in range(60)]
        changes, snapshots = [], []
        options = {"compression": random.choice([None, "snappy", "snappy"]), "block_size": random.choice([1024, 4096])}
        with closing(plyvel.DB(str(path), create_if_missing=True, **options)) as database:
            for _ in range(3):
                with database.write_batch() as batch:
                    for key in random.choices(keys, k=40):
                        value = random.choice([None, b"", b"".join(random.choices(words, k=random.choice([2, 20])))])
                        batch.delete(key) if value is None else batch.put(key, value)
                        changes.append((key, Version(len(changes) + 1, value is None)))
                snapshots.append(database.snapshot())
            (log,) = path.glob("*.log")
            logged = [change for batch, _ in read_payloads(log.read_bytes()) for change in read_changes(batch)]
            assert logged == changes, "the changes in a log were parsed incorrectly"
            _flush(database)
        manifest, newest = manifest_of(path), dict(changes)
        (table,) = manifest.tables
        found = table.smallest, table.largest, manifest.last_sequence
        assert found == (min(newest), max(newest), len(changes)), "the manifest was parsed incorrectly"
        assert find_fault(table_path(path, table.number)) is None, "an intact table was reported as damaged"
        for key in random.sample(keys, 8):
            assert find_version(table_path(path, table.number), key) == newest.get(key), "a key's version is wrong"
        self._check_split_keys(table)
        shutil.rmtree(path)

    def _check_split_keys(self, template: Table) -> None:
        """Levels of real tables take too long to build, so this draws their key ranges."""
        random, tables, expected = self.random, [], set()
        numbers = random.sample(range(100), 30)
        for level in range(1, 7):
            ends = [b"%d" % end for end in sorted(random.choices(range(10), k=2 * random.randrange(5)))]
            for smallest, largest in zip(ends[::2], ends[1::2], strict=True):
                tables.append(template._replace(level=level, number=numbers.pop(), smallest=smallest, largest=largest))
            expected |= {last for last, first in zip(ends[1::2], ends[2::2], strict=False) if last == first}
        random.shuffle(tables)
        assert split_keys(tables) >= expected, "a key that spans two tables was not found"
