"""The sliding window of unacknowledged appends to a follower (thesis 10.2.2)."""

from collections import deque

from trioetcd.raft.errors import RaftInvariantError


class Inflights:
    """A flow control window limited by message count and, unless `bytes_max` is 0, by size.

    Messages are identified by their last index and must be added in ascending order. The last message may exceed the
    byte limit.
    """

    __slots__ = ("_bytes", "_bytes_max", "_messages", "_messages_max", "full")

    def __init__(self, *, messages_max: int, bytes_max: int) -> None:
        self._messages_max = messages_max
        self._bytes_max = bytes_max
        self._messages: deque[tuple[int, int]] = deque()
        self._bytes = 0
        self.full = False  # no further message may be sent

    def add(self, index: int, size_bytes: int) -> None:
        """Record a message whose last entry is `index`. The window must not be full."""
        if self.full:
            raise RaftInvariantError(
                f"a message up to index {index} is sent into a full window "
                f"({len(self._messages)} of {self._messages_max} messages, {self._bytes} of {self._bytes_max} bytes)"
            )
        self._messages.append((index, size_bytes))
        self._bytes += size_bytes
        self.full = len(self._messages) >= self._messages_max or 0 < self._bytes_max <= self._bytes

    def free_through(self, index: int) -> None:
        """Release all acknowledged messages, up to and including `index`."""
        messages = self._messages
        while messages and messages[0][0] <= index:
            self._bytes -= messages.popleft()[1]
            self.full = 0 < self._bytes_max <= self._bytes

    def resize(self, bytes_max: int) -> None:
        """Change the byte limit, starting with the next message or acknowledgement."""
        self._bytes_max = bytes_max

    def clear(self) -> None:
        self._messages.clear()
        self._bytes = 0
        self.full = False

    @property
    def count(self) -> int:
        """Number of messages in flight."""
        return len(self._messages)

    @property
    def size_bytes(self) -> int:
        """Bytes of entries in flight."""
        return self._bytes
