"""An interval index that finds the watched ranges containing a key. Every put queries it.

Bounded ranges are stored in an array sorted by start, which is treated as a balanced search tree. Each node records the
maximum end in its subtree, so searches skip subtrees that cannot contain the key. The array is rebuilt only after
enough changes; until then, new ranges are searched linearly. Unbounded ranges are sorted by start.

Identical ranges share one entry, however many watchers they have.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from itertools import accumulate
from typing import Final, Generic, NamedTuple, TypeVar

T = TypeVar("T")
_RECENT_MAX: Final = 64


class _Node(NamedTuple):
    start: bytes
    end: bytes
    end_max: bytes  # maximum end in this subtree


class RangeIndex(Generic[T]):
    """A set of (range, member) pairs. A range is [start, end), and an end of None is unbounded."""

    def __init__(self) -> None:
        self._bounded: dict[tuple[bytes, bytes], dict[T, None]] = {}
        self._unbounded: dict[bytes, dict[T, None]] = {}  # start: ordered set of members
        self._unbounded_starts: list[bytes] = []  # sorted
        self._nodes: list[_Node] = []
        self._placed: set[tuple[bytes, bytes]] = set()  # ranges in _nodes, including removed ranges
        self._starts: list[bytes] = []  # the start of each node
        self._end_max_up_to: list[bytes] = []  # running maximum of ends; rules out most keys with one lookup
        self._recent: dict[tuple[bytes, bytes], None] = {}  # in _bounded, not in _nodes
        self._gone = 0  # in _nodes, not in _bounded

    def __bool__(self) -> bool:
        return bool(self._bounded) or bool(self._unbounded)

    def add(self, start: bytes, end: bytes | None, member: T) -> None:
        if end is None:
            if start not in self._unbounded:
                insort(self._unbounded_starts, start)
            self._unbounded.setdefault(start, {})[member] = None
            return
        members = self._bounded.get((start, end))
        if members is None:
            members = self._bounded[start, end] = {}
            if (start, end) in self._placed:
                self._gone -= 1
            else:
                self._recent[start, end] = None
                if len(self._recent) > _RECENT_MAX:
                    self._rebuild()
        members[member] = None

    def remove(self, start: bytes, end: bytes | None, member: T) -> None:
        if end is None:
            members = self._unbounded[start]
            del members[member]
            if not members:
                del self._unbounded[start], self._unbounded_starts[bisect_left(self._unbounded_starts, start)]
            return
        members = self._bounded[start, end]
        del members[member]
        if not members:
            del self._bounded[start, end]
            if (start, end) in self._recent:
                del self._recent[start, end]
            else:
                self._gone += 1
                if self._gone > _RECENT_MAX + len(self._bounded):
                    self._rebuild()

    def find(self, key: bytes) -> list[T]:
        """Return the members whose ranges contain `key`."""
        found: list[T] = []
        for start, end in self._recent:
            if start <= key < end:
                found += self._bounded[start, end]
        if self._starts and (before := bisect_right(self._starts, key)) and self._end_max_up_to[before - 1] > key:
            self._find_in_tree(key, found)
        if self._unbounded:
            for start in self._unbounded_starts[: bisect_right(self._unbounded_starts, key)]:
                found += self._unbounded[start]
        return found

    def _find_in_tree(self, key: bytes, found: list[T]) -> None:
        """Search the implicit tree, in which the root of [low, high) is the middle node."""
        stack = [(0, len(self._nodes))]
        while stack:
            low, high = stack.pop()
            if low >= high:
                continue
            middle = (low + high) // 2
            start, end, end_max = self._nodes[middle]
            if end_max <= key:
                continue
            if start <= key:
                if key < end:
                    found += self._bounded.get((start, end), ())
                stack.append((middle + 1, high))
            stack.append((low, middle))

    def _rebuild(self) -> None:
        ranges = sorted(self._bounded)
        nodes: list[_Node] = [_Node(start, end, end) for start, end in ranges]
        _set_end_max(nodes, 0, len(nodes))
        self._nodes = nodes
        self._placed = set(ranges)
        self._starts = [start for start, _ in ranges]
        self._end_max_up_to = list(accumulate((end for _, end in ranges), max))
        self._recent.clear()
        self._gone = 0


def _set_end_max(nodes: list[_Node], low: int, high: int) -> bytes:
    if low >= high:
        return b""
    middle = (low + high) // 2
    below = max(_set_end_max(nodes, low, middle), _set_end_max(nodes, middle + 1, high))
    end_max = max(nodes[middle].end, below)
    nodes[middle] = nodes[middle]._replace(end_max=end_max)
    return end_max
