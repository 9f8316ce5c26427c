"""A watch or a hash notices any one missing record, although revisions are not consecutive and differ in size."""

from random import Random

import pytest

from tests.storage.applying import txn
from tests.storage.mvcc.watching import World, delete, put, watch
from trioetcd.api import messages as m
from trioetcd.scheduling.slicing import run_to_completion
from trioetcd.storage.engine import EngineDamage
from trioetcd.storage.internal_ops import RevisionsSkipped
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.records import key_of


def random_history(seed: int) -> World:
    """Return a store with gaps, whose last compaction and removal of obsolete records may be unfinished."""
    chance, world = Random(seed), World()
    for number in range(40):
        key = b"%d" % chance.randrange(6)
        ops = [put(key), put(key), txn(put(key), put(key + b"x")), delete(key), delete(key, b"\0"), RevisionsSkipped()]
        world.do(chance.choice(ops))
        store = world.machine.store
        if seed and number < 30 and chance.random() < 0.15:
            world.do(m.CompactionRequest(revision=store.revision))
        store.compaction.run_slice(chance.randrange(4))
        if chance.random() < 0.2:
            store.compaction.delete_obsolete(store.revision, records_max=2)
        if chance.random() < 0.05:
            world.machine.reload(world.machine.engine.base)
    return world


def replay(world: World, limit: int) -> None:
    stream = world.stream()
    stream.create(watch(key=b"\0", range_end=b"\0", start_revision=max(world.machine.store.compact_revision, 1)))
    try:
        while run_to_completion(world.hub.catch_up_slices(limit)):
            pass
    finally:
        stream.close()


@pytest.mark.parametrize("seed", range(6))
def test_a_hash_notices_each_missing_record(seed: int) -> None:
    machine: StateMachine = random_history(seed).machine
    expected = machine.store.hash_kv()
    for key, record in list(machine.store.records(0, machine.store.revision)):
        machine.engine.write([(key, None)])
        with pytest.raises(EngineDamage):
            machine.store.hash_kv()
        machine.engine.write([(key, record)])
    assert machine.store.hash_kv() == expected


@pytest.mark.parametrize("limit", [1, 1000])
@pytest.mark.parametrize("seed", range(6))
def test_a_watch_notices_each_missing_record(seed: int, limit: int) -> None:
    world = random_history(seed)
    engine, store = world.machine.engine, world.machine.store
    replay(world, limit)
    for key, record in list(store.records(max(store.compact_revision, 1), store.revision)):
        if not key_of(record):
            continue  # the end of a gap has no events, so a watch may pass it unread
        engine.write([(key, None)])
        with pytest.raises(EngineDamage):
            replay(world, limit)
        engine.write([(key, record)])
