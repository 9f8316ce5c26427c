"""Compares the estimate of the index with the growth of a new process that builds it."""
# ruff: noqa: T201

from collections.abc import Iterator
from itertools import islice, product
from multiprocessing import get_context

from tests.harness.tiers import Unavailable
from tests.memory.workloads import OPERATIONS, WORKLOADS, Workload
from trioetcd.production.memory import read_memory
from trioetcd.scheduling.slicing import run_to_completion
from trioetcd.storage.mvcc.index import KeyIndex
from trioetcd.storage.mvcc.revision import STEP, TOMBSTONE, position_after, record_key, revision_of_record
from trioetcd.storage.mvcc.sizes import RecordSizes

_SHAPES = WORKLOADS | {"live": Workload(32, 180)}
_SIZES_MIB = (40, 60)  # dicts grow in steps


def check_estimate() -> None:
    if read_memory().used_bytes is None:
        raise Unavailable("only Linux reports the memory in use")
    ratios = []
    with get_context("spawn").Pool(1, maxtasksperchild=1) as pool:
        for name, how, size_mib in product(_SHAPES, ("written", "loaded"), _SIZES_MIB):
            estimated, measured = pool.apply(_measure, (_SHAPES[name], how, size_mib << 20))
            ratios.append(estimated / measured)
            print(f"{name:12}{how:8} estimated {estimated >> 20} MiB, measured {measured >> 20}: {ratios[-1]:.2f}")
    assert all(0.75 <= ratio <= 1.25 for ratio in ratios), "an estimate is wrong by more than a quarter"


def _measure(workload: Workload, how: str, size_bytes: int) -> tuple[int, int]:
    before, index, sizes = read_memory().used_bytes, KeyIndex(), RecordSizes()
    records = _records(workload, size_bytes // workload.revision_bytes, sizes)
    if how == "loaded":
        index = run_to_completion(KeyIndex.build((key, revision_of_record(record_key(rev))) for key, rev in records))
    else:
        for key, rev in records:
            index.add(key, rev)
    return index.footprint.live_bytes + index.footprint.history_bytes, read_memory().used_bytes - before


def _records(workload: Workload, count: int, sizes: RecordSizes) -> Iterator[tuple[bytes, int]]:
    """Compute revisions as the store does, because the size of an int depends on the operation that created it."""
    for main, (puts, deletes) in enumerate(islice(workload.transactions(), count // OPERATIONS), 1):
        position = position_after(main)
        for key in puts:
            sizes.add(position, len(key))
            yield key, position
            position += STEP
        for key in deletes:
            yield key, position | TOMBSTONE
            position += STEP
