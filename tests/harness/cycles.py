"""Finds objects that only the cyclic garbage collector could free."""

import gc
import inspect
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType


@contextmanager
def collector_off() -> Iterator[None]:
    """Let only reference counting free objects, and hide the existing ones from `gc`."""
    gc.freeze()
    gc.disable()
    try:
        yield
    finally:
        gc.enable()
        gc.unfreeze()


def is_connection(one: object) -> bool:
    """Return whether this is a server's side of a connection or a stream."""
    names = ("ServerConnection", "Http1Session", "GrpcSession", "GrpcWire", "JsonWire", "WatchSession", "ProxiedWatch")
    return type(one).__name__ in names


def assert_no_cycles(is_wanted: Callable[[object], bool]) -> None:
    cycles = _cycles_holding(is_wanted)
    if _generators_keep_their_callers():
        cycles = [one for one in cycles if "GeneratorContextManager.__" not in one]
    assert not cycles, "".join(f"\ncycle: {one}" for one in cycles)


def _generators_keep_their_callers() -> bool:
    """Detect CPython's bug gh-100964, which affects the early releases of 3.14.

    With it, any `@contextmanager` that catches an exception leaves a cycle, even Trio's `fail_after`. Such a cycle is
    as young as its exception, so it does not have to wait for a full collection.
    """

    def generate() -> Iterator[FrameType | None]:
        yield inspect.currentframe()

    [frame] = generate()
    return frame is not None and frame.f_back is not None


def _cycles_holding(is_wanted: Callable[[object], bool]) -> list[str]:
    """Collect garbage, and describe the shortest cycles that kept any wanted object alive."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        gc.collect()
        garbage = {id(one): one for one in gc.garbage}
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
    holders: dict[int, list[int]] = {key: [] for key in garbage}
    found: dict[int, None] = {}
    for key, one in garbage.items():
        for held in gc.get_referents(one):
            holders.get(id(held), []).append(key)
            if is_wanted(held):
                found[key] = None
    for key in [*found]:
        found |= dict.fromkeys(_paths_back(key, holders))
    described: set[str] = set()
    seen: set[int] = set()
    for cycle in sorted(filter(None, (_paths_back(key, holders).get(key) for key in found)), key=len):
        if seen.isdisjoint(cycle):
            described.add(" > ".join(_name(garbage[key]) for key in cycle))
        seen.update(cycle)
    return sorted(described) or [_name(garbage[key]) for key in found]


def _paths_back(start: int, holders: dict[int, list[int]]) -> dict[int, tuple[int, ...]]:
    """Return the shortest path to `start` from each object that leads to it."""
    paths: dict[int, tuple[int, ...]] = {}
    waiting: deque[tuple[int, tuple[int, ...]]] = deque([(start, ())])
    while waiting:
        key, path = waiting.popleft()
        for holder in holders[key]:
            if holder not in paths:
                paths[holder] = (holder, *path)
                waiting.append((holder, paths[holder]))
    return paths


def _name(one: object) -> str:
    return f"{one.f_code.co_qualname}()" if isinstance(one, FrameType) else type(one).__name__
