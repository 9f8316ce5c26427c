"""The ways in which a bucket can lose an object, or a whole generation."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from tests.harness.memory_bucket import MemoryBucket

FAULTS: Final = ("missing", "truncated", "emptied", "forbidden")


def damage(store: MemoryBucket, name: str, fault: str) -> None:
    """`name` is an object, a folder, or "" for everything."""
    if fault == "forbidden":
        store.forbidden.add(name)
        return
    for one, data in [*store.objects.items()]:
        if name in ("", one, one.partition("/")[0]):
            if fault == "missing":
                del store.objects[one]
            else:
                store.objects[one] = data[: len(data) // 2 if fault == "truncated" else 0]


@contextmanager
def damaged(store: MemoryBucket, name: str, fault: str) -> Iterator[None]:
    """Undo the damage, and all other changes, after the block."""
    objects = store.objects.copy()
    damage(store, name, fault)
    yield
    store.objects, store.forbidden = objects, set()


def every_damage(store: MemoryBucket) -> list[tuple[str, str]]:
    """List every fault of every object, and a forbidden folder for each generation."""
    cases = [(folder, "forbidden") for folder in store.list() if folder.startswith("generation")]
    for name, data in sorted(store.objects.items()):
        cases += [(name, fault) for fault in FAULTS if data or fault in ("missing", "forbidden")]
    return cases
