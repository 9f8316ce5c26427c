"""The garbage collector does not scan the lists of the key index that grow with the data."""

import gc
from random import Random

import pytest

from trioetcd.scheduling.slicing import run_to_completion
from trioetcd.storage.containers import SortedKeys, untracked
from trioetcd.storage.mvcc.index import KeyIndex


def tracked_lists() -> int:
    """Count the lists of keys or revisions that the collector tracks."""
    return sum(type(one) is list and bool(one) and type(one[0]) in (bytes, int) for one in gc.get_objects())


def test_a_key_index_filled_key_by_key_is_not_tracked_by_the_gc() -> None:
    random = Random(1)
    keys = [random.randbytes(8) for _ in range(20_000)]
    before = tracked_lists()
    index = KeyIndex()
    for rev, key in enumerate(keys * 3, start=1):
        index.add(key, rev << 33)
    for key in keys:
        index.compact(key, 30_000)
    assert index.live(b"", None) == sorted(keys)
    few = 3  # for each sorted list: its initial sublist, and the list of maximums
    assert tracked_lists() - before <= 2 * few


def test_a_bulk_loaded_key_index_is_not_tracked_by_the_gc() -> None:
    records = [(b"%05d" % (number % 50_000), number << 33) for number in range(1, 150_001)]
    before = tracked_lists()
    index = run_to_completion(KeyIndex.build(iter(records)))
    assert index.live_count == 50_000
    assert tracked_lists() - before <= 2  # the lists of maximums for live and dead keys


def test_a_list_hidden_from_the_gc_behaves_like_a_normal_list() -> None:
    revs = untracked([1])
    assert not gc.is_tracked(revs)
    revs += [2, 3]
    assert revs == [1, 2, 3]
    keys = SortedKeys([b"b", b"a"])
    assert list(keys) == [b"a", b"b"]


@pytest.mark.parametrize("keys_max", [1, 7, 40, 10_000])
def test_a_key_index_loaded_in_batches_is_sorted(keys_max: int) -> None:
    random = Random(keys_max)
    for keys in (
        [],
        [b"one"],
        [random.randbytes(3) for _ in range(900)],
        [b"%d/%03d" % (number % 10, number) for number in range(900)],  # as if ten clients alternated
    ):
        index = run_to_completion(KeyIndex.build(((key, rev << 33) for rev, key in enumerate(keys, start=1)), keys_max))
        assert index.live(b"", None) == sorted(set(keys))
        assert index.count_live(b"", None) == len(set(keys))


def test_shared_sublists_of_sorted_keys_are_copied_on_write(monkeypatch: pytest.MonkeyPatch) -> None:
    random = Random(5)
    keys = [b"%06d" % number for number in range(20_000)]
    index, found = SortedKeys(keys), set(keys)
    deletion = index.shared(150, 18_000)
    left = keys[150:18_000]
    assert list(deletion) == left
    copies: list[object] = []
    removals = 0
    monkeypatch.setattr("trioetcd.storage.containers._untrack", copies.append)
    for _ in range(6_000):
        key = b"%06d" % random.randrange(20_000)
        (index.remove if key in found else index.add)(key)
        found ^= {key}
        if not random.randrange(200):
            taken, left = left[:300], left[300:]
            deletion.remove_run(taken)
            removals += 1  # each replaces the part in which it ends
    assert list(deletion) == left
    assert list(index) == sorted(found)
    assert len(copies) < 60 + removals, "copy-on-write must copy each sublist of keys only once, not on every change"
