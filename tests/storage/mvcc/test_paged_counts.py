"""Pages at a revision beyond the journal have exact counts, and do not each scan the rest of their range."""

import tracemalloc
from dataclasses import replace
from itertools import zip_longest
from random import Random

import pytest

from tests.storage.applying import do
from trioetcd.api import messages as m
from trioetcd.scheduling.slicing import SliceSize, Unfinished, first_slice
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc import journal
from trioetcd.storage.mvcc.index import KeyIndex
from trioetcd.storage.mvcc.reader import read_range


@pytest.fixture(autouse=True)
def short_journal(monkeypatch):
    monkeypatch.setattr(journal, "ENTRIES_MAX", 5)


def deleted_store(count):
    machine = StateMachine.open(engine=MemoryEngine(), slice_size=SliceSize(keys=40))
    do(machine, *(m.PutRequest(b"k%04d" % number) for number in range(count)), m.DeleteRangeRequest(b"k", b"l"))
    return machine.store


def page_counts(store, request):
    while (page := store.range(request)).kvs:
        yield page.count
        last = page.kvs[-1].key
        request = replace(request, range_end=last) if request.sort_order else replace(request, key=last + b"\0")


@pytest.mark.parametrize("order", [m.SortOrder.NONE, m.SortOrder.DESCEND])
def test_two_interleaved_lists_look_up_each_key_a_few_times(order, monkeypatch):
    store, scan, lookups = deleted_store(2000), KeyIndex.scan, []

    def counting_scan(*arguments, **options):
        lookups.append((result := scan(*arguments, **options))[2])
        return result

    monkeypatch.setattr(KeyIndex, "scan", counting_scan)
    request = m.RangeRequest(b"k", b"l", revision=store.revision - 1, sort_order=order)
    counts = zip_longest(*(page_counts(store, replace(request, limit=limit)) for limit in (25, 50)))
    assert [*counts] == [*zip_longest(range(2000, 0, -25), range(2000, 0, -50))]
    assert sum(lookups) < 2 * 4 * 2000


def test_counts_of_any_ranges_and_revisions_stay_exact_during_writes():
    random, keys = Random(1), [b"%02d" % number for number in range(60)]
    machine = StateMachine.open(engine=MemoryEngine(), slice_size=SliceSize(keys=5))
    states = {}
    for _ in range(3):
        chosen = random.sample(keys, 40)
        do(machine, m.DeleteRangeRequest(b"\0", b"\0"), *map(m.PutRequest, chosen))
        states[machine.store.revision] = chosen
    for _ in range(400):
        revision, key = random.choice([*states]), random.choice(keys[::7])
        end = random.choice([*keys[::9], b"\0", b"\0"])
        page = read_range(machine.store, m.RangeRequest(key, end, revision=revision, count_only=True))
        while isinstance(page, Unfinished):
            do(machine, random.choice([m.PutRequest, m.DeleteRangeRequest])(random.choice(keys)))
            page = first_slice(page.slices)
        assert page.count == sum(key <= one and (end == b"\0" or one < end) for one in states[revision])


def test_long_bounds_do_not_accumulate():
    store = deleted_store(100)
    tracemalloc.start()
    try:
        for number in range(30):
            store.range(m.RangeRequest(bytes(300_000 + number), b"l", revision=store.revision - 1, count_only=True))
        assert tracemalloc.get_traced_memory()[0] < 1_500_000
    finally:
        tracemalloc.stop()
