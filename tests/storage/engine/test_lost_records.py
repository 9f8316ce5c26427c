"""A table that is damaged while LevelDB has it open yields all data or an error, and an intact store no error."""

import os
import shutil
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from random import Random
from typing import NamedTuple

import pytest
import trio

from tests.storage.damage import member_on, read_all
from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.client.transport.channel import ClientClosed
from trioetcd.config import StartRefused
from trioetcd.log import null_logger
from trioetcd.scheduling.slicing import run_to_completion
from trioetcd.startup.files.inspection import StoppedMember
from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.storage.engine import EngineDamage, LevelEngine
from trioetcd.storage.engine.binding import plyvel
from trioetcd.storage.engine.buffered import BufferedEngine
from trioetcd.storage.engine.leveldb_check import manifest_of
from trioetcd.storage.engine.leveldb_table import table_path
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.revision import first_record_of
from trioetcd.storage.schema import META_TALLY, REMOVED_MEMBER_PREFIX, id_key
from trioetcd.testing.member import MemoryMember
from trioetcd.testing.simulation import simulate
from trioetcd.util.error_groups import leaves

SECTOR_BYTES = 512


class Store(NamedTuple):
    """A stopped member's directory, whose data is entirely in tables."""

    path: Path
    state: object
    last_revision: int


class Damage(NamedTuple):
    table: int  # its place among the tables, oldest first
    offset: int
    is_zeroed: bool  # otherwise a bit is flipped


def tables_of(database: Path) -> list[Path]:
    return [table_path(database, number) for number in sorted(manifest_of(database).table_sizes)]


def damage_sector(path: Path, offset: int, *, is_zeroed: bool = True) -> None:
    with path.open("r+b") as file:  # in place, because LevelDB has mapped it
        sector = bytearray(os.pread(file.fileno(), SECTOR_BYTES, offset))
        chance = Random(offset)
        sector[chance.randrange(len(sector))] ^= 1 << chance.randrange(8)
        os.pwrite(file.fileno(), bytes(len(sector)) if is_zeroed else sector, offset)


def hide_table(path: Path) -> None:
    """Zero a table's end, which makes its index look empty."""
    damage_sector(path, max(path.stat().st_size - SECTOR_BYTES, 0))


async def state_of(member: MemoryMember) -> object:
    leases = await member.client.call(m.LeaseLeasesRequest())
    users = await member.client.call(m.AuthUserListRequest())
    return await read_all(member), sorted(one.ID for one in leases.leases), users.users


async def write_store(path: Path) -> Store:
    chance = Random(1)
    async with member_on(path) as member:
        await member.start()
        client = member.client
        for part, count in enumerate((50, 8, 8)):
            await client.call(m.LeaseGrantRequest(TTL=100_000, ID=part + 1))
            await client.call(m.AuthUserAddRequest(name=f"user{part}", options=m.UserAddOptions(no_password=True)))
            for number in range(count):
                await client.put(f"key{part}/{number:02}", chance.randbytes(400))
            await client.delete(f"key{part}/00", range_end=f"key{part}/03")
            await member.parts.write_behind.flush()
            member.parts.machine.engine.base.flush()
        store = Store(path, await state_of(member), member.parts.machine.store.revision)
        await member.stop()
    return store


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Store:
    return simulate(write_store, tmp_path_factory.mktemp("store") / "data")


async def snapshot(member: MemoryMember, _: Store) -> object:
    return b"".join([one.blob async for one in member.services.maintenance.snapshot(m.SnapshotRequest(), None)])


async def watch(member: MemoryMember, store: Store) -> object:
    seen = []
    async with member.client.watch("", prefix=True, start_revision=1) as events:
        async for event in events:
            seen.append(event.kv)
            if (event.kv.mod_revision, event.kv.key) == (store.last_revision, b"key2/02"):
                break
    return seen


async def hash_kv(member: MemoryMember, _: Store) -> object:
    return (await member.client.call(m.HashKVRequest())).hash


async def defragment(member: MemoryMember, _: Store) -> object:
    await member.client.call(m.DefragmentRequest())
    return [*member.parts.machine.engine.range(first_record_of(0), first_record_of(1 << 40))]


async def merge(member: MemoryMember, _: Store) -> object:
    """Stands for LevelDB's own merges, which nothing precedes or checks. Only a restart can show their result."""
    await member.client.call(m.AuthRoleAddRequest(name="role"))
    await member.parts.write_behind.flush()
    member.parts.machine.engine.compact()
    return None


Pass = Callable[[MemoryMember, Store], Awaitable[object]]
PASSES = [snapshot, watch, hash_kv, defragment, merge]
FAILED = "failed"


async def run_pass(one: Pass, store: Store, copy: Path, damage: Damage | None) -> object:
    """Return the result of a pass over a copy that is damaged while its member runs, or FAILED."""
    shutil.copytree(store.path, copy)
    tables, result = tables_of(copy / "member/db"), FAILED
    async with member_on(copy) as member:
        member.may_fail = True
        await member.start()
        await member.client.call(m.AuthUserListRequest())  # waits for the election
        await member.parts.write_behind.flush()
        if damage is not None:
            damage_sector(tables[damage.table], damage.offset, is_zeroed=damage.is_zeroed)
        has_raised = False
        with trio.move_on_after(30), suppress(EtcdError, ClientClosed):
            try:
                result = await one(member, store)
            except EngineDamage:
                has_raised = True
        if member.is_running:
            await member.stop()
        if result is FAILED and not has_raised:
            assert member.failure is not None, f"{damage} did not stop the member"
            assert all(isinstance(error, EngineDamage) for error in leaves(member.failure)), member.failure
    return result


async def restart(copy: Path) -> object:
    async with member_on(copy) as member:
        try:
            await member.start()
        except StartRefused as refusal:
            assert str(copy / "member/db") in str(refusal)  # noqa: PT017 # a start may also succeed
            return FAILED
        state = await state_of(member)
        await member.stop()
    return state


def check_passes(copy: Path) -> bool:
    stopped = StoppedMember(data_dir=copy, wal_dir=None, filesystem=OsFileSystem(), log=null_logger())
    return not any(finding.fault for finding in stopped.check())


def try_damages(one: Pass, store: Store, folder: Path, damages: list[Damage]) -> None:
    expected, failures = simulate(run_pass, one, store, folder / "intact", None), 0
    assert expected is not FAILED
    assert check_passes(folder / "intact")
    assert simulate(restart, folder / "intact") == store.state
    for damage in damages:
        result = simulate(run_pass, one, store, copy := folder / "copy", damage)
        assert result in (FAILED, expected), damage
        is_accepted, state = check_passes(copy), simulate(restart, copy)
        assert state == (store.state if is_accepted else FAILED), damage
        failures += not is_accepted
        shutil.rmtree(copy)
    assert failures


def sectors_of(store: Store) -> Iterator[range]:
    return (range(0, table.stat().st_size, SECTOR_BYTES) for table in tables_of(store.path / "member/db"))


@pytest.mark.parametrize("one", PASSES)
def test_a_table_with_a_zeroed_end_is_never_skipped(one: Pass, store: Store, tmp_path: Path) -> None:
    ends = [(table, offsets.stop - SECTOR_BYTES) for table, offsets in enumerate(sectors_of(store))]
    try_damages(one, store, tmp_path, [Damage(*end, is_zeroed=True) for end in ends])


@pytest.mark.parametrize("is_zeroed", [True, False])
@pytest.mark.parametrize("one", PASSES)
def test_damage_to_any_sector_gives_all_data_or_an_error(
    one: Pass, is_zeroed: bool, store: Store, tmp_path: Path
) -> None:
    damages = [
        Damage(table, offset, is_zeroed) for table, offsets in enumerate(sectors_of(store)) for offset in offsets
    ]
    try_damages(one, store, tmp_path, damages)


def write_table(engine: LevelEngine, batch: list[tuple[bytes, bytes | None]]) -> Path:
    engine.write(batch)
    engine.flush()
    list(engine.range(b"", None))  # maps the table
    return tables_of(engine.path)[-1]


def check(engine: LevelEngine) -> None:
    run_to_completion(engine.check_contents(with_records=True))


@pytest.mark.parametrize(
    "lost",
    [[(first_record_of(2), b"new")], [(first_record_of(1), None)], [(b"lease", b"newer")], [(b"lease", None)]],
    ids=["record", "deletion of a record", "overwrite", "deletion"],
)
def test_a_loss_that_a_merge_has_made_permanent_is_reported_at_every_later_start(
    lost: list[tuple[bytes, bytes | None]], tmp_path: Path
) -> None:
    with closing(LevelEngine.open(tmp_path / "db", create=True)) as engine:
        write_table(engine, [(first_record_of(1), b"old"), (b"lease", b"old")])
        table = write_table(engine, lost)
        engine.write([(b"other", b"")])
        hide_table(table)
        engine.compact()
        assert not table.exists()
    for _ in range(2):
        engine = LevelEngine.open(tmp_path / "db", create=False)
        with closing(engine), pytest.raises(EngineDamage, match="because a table is or was damaged"):
            check(engine)


def test_losing_the_newest_table_is_not_taken_for_an_earlier_state(tmp_path: Path) -> None:
    with closing(LevelEngine.open(tmp_path / "db", create=True)) as engine:
        write_table(engine, [(first_record_of(1), b"old")])
        hide_table(table := write_table(engine, [(first_record_of(2), b"new")]))
        with pytest.raises(
            EngineDamage, match=f"newest changes are missing, because its table {table.name} is damaged"
        ):
            list(engine.range(b"", None))


def test_a_database_that_another_release_has_changed_is_counted_again(tmp_path: Path) -> None:
    with closing(LevelEngine.open(tmp_path / "db", create=True)) as engine:
        engine.write([(first_record_of(number), b"") for number in range(3)])
    with closing(plyvel.DB(str(tmp_path / "db"))) as database:
        database.delete(first_record_of(0))
        database.put(b"lease", b"")
        sent = list(database)
    with closing(LevelEngine.open(tmp_path / "received", create=True)) as engine:
        assert META_TALLY in dict(sent)
        engine.write(sent)
        assert list(engine.range(b"", None)) == [pair for pair in sent if pair[0] != META_TALLY]
    with closing(LevelEngine.open(tmp_path / "db", create=False)) as engine:
        check(engine)
        hide_table(write_table(engine, [(first_record_of(3), b"")]))
        with pytest.raises(EngineDamage):
            check(engine)


class _Flusher:
    def note_write(self) -> None:
        pass


@pytest.mark.parametrize("seed", range(3))
def test_an_intact_database_is_never_taken_for_damaged(seed: int, tmp_path: Path) -> None:
    """Records are also deleted before they are flushed, and removed from the end and then written again."""
    chance, stored = Random(seed), []
    for _ in range(3):
        with closing(base := LevelEngine.open(tmp_path / "db", create=True)):
            engine = BufferedEngine(base)
            engine.start_buffering(_Flusher())

            def flush(engine: BufferedEngine = engine) -> None:
                for work in filter(None, engine.flush(keys_max=3)):
                    work()

            if undone := stored[chance.randrange(len(stored) + 1) :]:
                base.write([(first_record_of(number), None) for number in undone])
                del stored[-len(undone) :]
            newest = max(stored, default=0)
            for _ in range(60):
                stored.append(newest := newest + chance.choice([1, 1, 1, 10**9]))
                engine.write([(first_record_of(newest), b"")])
                engine.write([(chance.choice([b"a", b"l", b"v"]), chance.choice([None, b"", chance.randbytes(3)]))])
                if chance.random() < 0.4:
                    engine.write([(first_record_of(stored.pop(chance.randrange(len(stored)))), None)])
                if chance.random() < 0.2:
                    flush()
                    check(base)
            flush()
            check(base)


def test_a_start_notices_a_lost_table_that_held_no_keys(tmp_path: Path) -> None:
    with closing(LevelEngine.open(tmp_path / "db", create=True)) as engine:
        table = write_table(engine, [(id_key(REMOVED_MEMBER_PREFIX, 1), b"")])
        engine.write([(id_key(REMOVED_MEMBER_PREFIX, 2), b"")])
        hide_table(table)
        engine.compact()
    engine = LevelEngine.open(tmp_path / "db", create=False)
    with closing(engine), pytest.raises(EngineDamage, match="other state do not match"):
        StateMachine.open(engine=engine)


def test_the_remaining_keys_can_be_salvaged_as_the_manual_says(store: Store, tmp_path: Path) -> None:
    copy = shutil.copytree(store.path, tmp_path / "copy")
    with closing(LevelEngine.open(copy / "member/db", create=False)) as engine:
        table = write_table(engine, [(first_record_of(store.last_revision + 1), b"lost")])
        engine.write([])
        hide_table(table)
        engine.compact()
    member = StoppedMember(data_dir=copy, wal_dir=None, filesystem=OsFileSystem(), log=null_logger())
    with pytest.raises(EngineDamage, match="records of keys instead of"), member.open_state():
        pass
    (copy / "member/db/TALLIED").unlink()
    with member.open_salvaged_state() as (machine, log):
        assert (machine.store.revision, log.faults) == (store.last_revision, [])
