"""Changing one key never moves all the others. The tests measure allocations, which are more exact than time."""

import tracemalloc
from collections import Counter
from zlib import crc32

import pytest

from trioetcd.storage.containers import SHARDS, SortedKeys
from trioetcd.storage.engine import MemoryEngine
from trioetcd.storage.leases import Lease, LeaseTable
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.index import KeyIndex
from trioetcd.storage.mvcc.revision import revision

KEYS = [b"key/%06d" % number for number in range(25_000)]
STEP_BYTES_MAX = 32 << 10  # one dict of these keys takes 1.3 MB


def largest_step(step) -> int:
    largest = 0
    tracemalloc.start()
    try:
        for number, key in enumerate(KEYS):
            tracemalloc.reset_peak()
            before, _ = tracemalloc.get_traced_memory()
            step(number, key)
            largest = max(largest, tracemalloc.get_traced_memory()[1] - before)
    finally:
        tracemalloc.stop()
    return largest


def test_adding_a_key_to_the_index_never_makes_a_large_allocation() -> None:
    index = KeyIndex()
    assert largest_step(lambda number, key: index.add(key, revision(2, number))) < STEP_BYTES_MAX
    assert largest_step(lambda number, key: index.add(key, revision(3, number, tombstone=True))) < STEP_BYTES_MAX


def test_compacting_a_key_never_makes_a_large_allocation() -> None:
    index = KeyIndex()
    for number, key in enumerate(KEYS * 2):
        index.add(key, revision(2 + number, 0))
    keys = index.compactable()
    assert largest_step(lambda *_: index.compact(next(keys), 10**6)) < STEP_BYTES_MAX
    assert list(index.compactable()) == []


def test_adding_a_lease_never_makes_a_large_allocation() -> None:
    table = LeaseTable(shard_size=300)
    assert largest_step(lambda number, _: table.add(Lease(number - 5, 10))) < STEP_BYTES_MAX
    assert list(table) == list(range(-5, len(KEYS) - 5))
    for lease in [lease for lease in table.values() if lease.id % 100]:
        table.remove(lease)
    assert [table[lease_id].id for lease_id in table] == list(range(0, len(KEYS), 100))
    assert (len(table), table.find(1)) == (250, None)


def test_attaching_a_key_to_a_lease_never_makes_a_large_allocation() -> None:
    leases = StateMachine.open(engine=MemoryEngine()).leases
    leases.grant(1, 10)
    assert largest_step(lambda _, key: leases.attach(1, key)) < STEP_BYTES_MAX


@pytest.mark.parametrize("shape", [b"%d", b"/registry/pods/default/web-%d/status", b"lock/%016x"])
def test_typical_keys_spread_evenly_across_shards(shape: bytes) -> None:
    sizes = Counter(crc32(shape % number) % SHARDS for number in range(200 * SHARDS))
    assert max(sizes.values()) < 300


@pytest.mark.parametrize("step", [1, 7, 400, 1_001, 30_000])
def test_sampling_sorted_keys_returns_every_nth_key(step: int) -> None:
    assert SortedKeys(KEYS).every(step) == KEYS[::step]
