"""The index's tables shrink when their keys are compacted."""

import tracemalloc

from trioetcd.storage.mvcc.index import KeyIndex
from trioetcd.storage.mvcc.revision import MAIN_SHIFT, TOMBSTONE


def test_compacting_deleted_keys_releases_their_memory_and_keeps_the_other_keys():
    keys = [b"%06d" % number for number in range(30_000)]
    tracemalloc.start()
    try:
        index = KeyIndex()
        for number, key in enumerate(keys + keys[100:], start=1):
            index.add(key, number << MAIN_SHIFT | (TOMBSTONE if number > len(keys) else 0))
        for key in index.compactable():
            index.compact(key, 2 * len(keys))
        held_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert held_bytes < 1_000_000  # 2.4 MB if no table shrinks
    assert [index.newest(key) >> MAIN_SHIFT for key in keys[:101]] == [*range(1, 101), 0]
