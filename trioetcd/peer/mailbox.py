"""A bounded queue of outgoing messages, with non-blocking puts and batched takes."""

from collections import deque
from itertools import islice
from typing import Final

import trio

from trioetcd.peer.framing import message_size
from trioetcd.raft.types import APP, Message

BYTES_MAX: Final = 128 << 20
"""Twice a leader's window, so it drops only what Raft has given up on or sent again, as behind a slow link."""
_UNMEASURED: Final = 4
"""The first messages do not count toward `BYTES_MAX`, so a mailbox that is being emptied measures nothing."""


class Mailbox:
    """Holds up to `capacity` messages, with up to `BYTES_MAX` of entries.

    A sender wakes once for all messages queued before it runs.
    """

    def __init__(self, *, capacity: int) -> None:
        self._capacity = capacity
        self._checked_from = min(capacity, _UNMEASURED)
        self.waiting: deque[Message] = deque()  # read-only outside this class
        self._behind_bytes = 0  # of the messages with entries, except for the first `_UNMEASURED`
        self._senders: trio.lowlevel.ParkingLot | None = None  # created on first use

    def __len__(self) -> int:
        return len(self.waiting)

    def put(self, message: Message) -> bool:
        """Queue a message, or drop it and return False if the mailbox is full.

        If the last queued message is non-urgent and has the same type and term, the new message replaces it.
        """
        waiting = self.waiting
        if len(waiting) >= self._checked_from:
            if len(waiting) >= self._capacity or (message.entries and self._behind_bytes >= BYTES_MAX):
                return False
            self._behind_bytes += message_size(message) if message.entries else 0
        if waiting:
            last = waiting[-1]
            if last.type is message.type and last.term == message.term and last.may_wait:
                waiting.pop()
        waiting.append(message)
        if self._senders:
            self._senders.unpark()
        return True

    async def take(self, *, bytes_target: int) -> list[Message]:
        """Wait for messages, then behave like `take_nowait`. Cancellation loses no messages."""
        if self.waiting:
            await trio.lowlevel.checkpoint()
        else:
            if self._senders is None:
                self._senders = trio.lowlevel.ParkingLot()
            await self._senders.park()
        return self.take_nowait(bytes_target=bytes_target)

    def take_nowait(self, *, bytes_target: int) -> list[Message]:
        """Remove and return up to about `bytes_target` of messages, and at least one if any are queued."""
        waiting = self.waiting
        if len(waiting) < 2:  # none if another sender took them
            batch = list(waiting)
            waiting.clear()
            return batch
        batch = [waiting.popleft()]
        size = message_size(batch[0])
        while waiting and (size := size + message_size(waiting[0])) <= bytes_target:
            batch.append(waiting.popleft())
        if self._behind_bytes:
            advanced = (*batch, *islice(waiting, _UNMEASURED))[_UNMEASURED:]
            self._behind_bytes -= sum(message_size(message) for message in advanced if message.entries)
        return batch

    def drop_appends(self) -> int:
        """Drop the queued appends and return their count. Other messages keep their order."""
        count = len(self.waiting)
        self.waiting = deque(message for message in self.waiting if message.type is not APP)
        behind = islice(self.waiting, _UNMEASURED, None)
        self._behind_bytes = sum(message_size(message) for message in behind if message.entries)
        return count - len(self.waiting)

    def clear(self) -> int:
        """Drop all queued messages and return their count."""
        count = len(self.waiting)
        self.waiting.clear()
        self._behind_bytes = 0
        return count
