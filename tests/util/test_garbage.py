"""Full garbage collections are deferred while a large heap is stable."""

import gc
import subprocess
import sys

import pytest

from trioetcd.util import gc_tuning

PROGRAM = """
import gc, sys
from trioetcd.util import gc_tuning

def full_collections_during(leak):
    before, recent = gc.get_stats()[2]["collections"], []
    for _ in range(1000):
        recent = [[] for _ in range(1000)]
        if leak:
            recent.append(recent)
    return gc.get_stats()[2]["collections"] - before

live = [[] for _ in range(int(sys.argv[1]))]
gc_tuning.THRESHOLDS = (100, 1, 200)
gc_tuning.settle()
gc.collect()
print(full_collections_during(leak=False) > 0, full_collections_during(leak=True) > 0)
"""


@pytest.mark.skipif(not gc.get_threshold()[2], reason="this Python collects incrementally")
@pytest.mark.parametrize(("live_objects", "expected"), [(0, "True True"), (600_000, "False True")])
def test_full_gc_of_a_large_heap_is_deferred_until_the_heap_grows(live_objects: int, expected: str) -> None:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, str(live_objects)], capture_output=True, text=True, check=True
    )
    assert (done.stdout.strip(), done.stderr) == (expected, "")


@pytest.mark.skipif(not gc.get_threshold()[2], reason="this Python collects incrementally")
def test_the_proxys_settings_do_not_defer_the_collection_of_old_cycles() -> None:
    program = PROGRAM.replace("settle()", "settle_with_full_collections()")
    done = subprocess.run([sys.executable, "-c", program, "600000"], capture_output=True, text=True, check=True)
    assert (done.stdout.strip(), done.stderr) == ("True True", "")


def test_free_lists_are_cleared_once_after_a_large_heap_has_become_small(monkeypatch):
    free_lists, collected = gc_tuning.FreeLists(), []
    monkeypatch.setattr(gc_tuning.gc, "collect", lambda: collected.append(blocks))
    for blocks in (200_000, 150_000, 4_000_000, 1_000_000, 200_000, 200_000):
        monkeypatch.setattr(gc_tuning.sys, "getallocatedblocks", lambda blocks=blocks: blocks)
        free_lists.clear_if_due()
    assert collected == [200_000]


@pytest.mark.parametrize(("version", "count"), [((3, 14, 0), 1), ((3, 14, 4), 1), ((3, 14, 5), 0), ((3, 15, 0), 0)])
def test_only_the_incremental_collector_is_reported(monkeypatch, version, count):
    with monkeypatch.context() as patch:
        patch.setattr(sys, "version_info", version)
        warnings = gc_tuning.collector_warnings()
    assert ["upgrade Python to 3.14.5" in one for one in warnings] == [True] * count
