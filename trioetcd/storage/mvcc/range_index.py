"""An interval index that finds the watched ranges containing a key. Every put queries it.

Bounded ranges form an AVL tree, ordered by start and then by end. Each node records the maximum end in its subtree, so
a search skips the subtrees that cannot contain the key. Adding or removing a range takes logarithmic time, and never
rebuilds the tree. Unbounded ranges are sorted by start.

Identical ranges share one entry, however many watchers they have.
"""

from bisect import bisect_left, bisect_right, insort


class _Node[T]:
    __slots__ = ("end", "end_max", "height", "left", "members", "right", "span", "start")

    def __init__(self, start: bytes, end: bytes) -> None:
        self.start, self.end = self.span = (start, end)
        self.members: dict[T, None] = {}  # an ordered set
        self.left: _Node[T] | None = None
        self.right: _Node[T] | None = None
        self.height = 1  # of this subtree; the heights of the children differ by at most one
        self.end_max = end  # in this subtree


class RangeIndex[T]:
    """A set of (range, member) pairs. A range is [start, end), and an end of None is unbounded."""

    def __init__(self) -> None:
        self._root: _Node[T] | None = None
        self._bounded: dict[tuple[bytes, bytes], _Node[T]] = {}  # the nodes of the tree
        self._unbounded: dict[bytes, dict[T, None]] = {}  # start: ordered set of members
        self._unbounded_starts: list[bytes] = []  # sorted

    def __bool__(self) -> bool:
        return bool(self._bounded) or bool(self._unbounded)

    def add(self, start: bytes, end: bytes | None, member: T) -> None:
        if end is None:
            if start not in self._unbounded:
                insort(self._unbounded_starts, start)
            self._unbounded.setdefault(start, {})[member] = None
            return
        node = self._bounded.get((start, end))
        if node is None:
            node = self._bounded[start, end] = _Node(start, end)
            self._root = _with(self._root, node)
        node.members[member] = None

    def remove(self, start: bytes, end: bytes | None, member: T) -> None:
        if end is None:
            members = self._unbounded[start]
            del members[member]
            if not members:
                del self._unbounded[start], self._unbounded_starts[bisect_left(self._unbounded_starts, start)]
            return
        node = self._bounded[start, end]
        del node.members[member]
        if not node.members:
            del self._bounded[start, end]
            self._root = _without(self._root, node)

    def find(self, key: bytes) -> list[T]:
        """Return the members whose ranges contain `key`."""
        found: list[T] = []
        subtrees = [self._root]
        for node in subtrees:  # grows during the iteration
            while node is not None and key < node.end_max:
                if node.start <= key:
                    if key < node.end:
                        found += node.members
                    if node.right is not None:
                        subtrees.append(node.right)
                node = node.left
        if self._unbounded:
            for start in self._unbounded_starts[: bisect_right(self._unbounded_starts, key)]:
                found += self._unbounded[start]
        return found


def _with[T](root: _Node[T] | None, node: _Node[T]) -> _Node[T]:
    """Insert a node, and return the subtree's new root."""
    if root is None:
        return node
    if node.span < root.span:
        root.left = _with(root.left, node)
    else:
        root.right = _with(root.right, node)
    return _balanced(root)


def _without[T](root: _Node[T] | None, node: _Node[T]) -> _Node[T] | None:
    """Remove a node, and return the subtree's new root."""
    assert root is not None, f"the range {node.span} is not in the tree"
    if root is node:
        if node.right is None:
            return node.left
        root = node.right
        while root.left is not None:
            root = root.left
        root.right = _without(node.right, root)
        root.left = node.left
    elif node.span < root.span:
        root.left = _without(root.left, node)
    else:
        root.right = _without(root.right, node)
    return _balanced(root)


def _balanced[T](root: _Node[T]) -> _Node[T]:
    """Restore the invariants after a change in one child, and return the subtree's new root."""
    tilt, left, right = _update(root), root.left, root.right
    if tilt < -1 and left is not None:
        if _update(left) > 0:
            root.left = _rotate_left(left)
        return _rotate_right(root)
    if tilt > 1 and right is not None:
        if _update(right) < 0:
            root.right = _rotate_right(right)
        return _rotate_left(root)
    return root


def _rotate_left[T](root: _Node[T]) -> _Node[T]:
    child = root.right
    assert child is not None
    root.right, child.left = child.left, root
    _update(root)
    _update(child)
    return child


def _rotate_right[T](root: _Node[T]) -> _Node[T]:
    child = root.left
    assert child is not None
    root.left, child.right = child.right, root
    _update(root)
    _update(child)
    return child


def _update[T](node: _Node[T]) -> int:
    """Recompute a node from its children, and return how much higher the right child is than the left."""
    end_max, left_height, right_height = node.end, 0, 0
    if (left := node.left) is not None:
        end_max, left_height = max(end_max, left.end_max), left.height
    if (right := node.right) is not None:
        end_max, right_height = max(end_max, right.end_max), right.height
    node.end_max, node.height = end_max, 1 + max(left_height, right_height)
    return right_height - left_height
