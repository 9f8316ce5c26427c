"""Read-write locks, compatible with `recipe.RWMutex` in etcd's Go client.

A reader creates a key under `NAME/read/` and waits for earlier writers. A writer creates a key under `NAME/write/` and
waits for all earlier readers and writers, so later readers cannot starve it.
"""

from __future__ import annotations

from random import Random

from trioetcd.api import messages as m
from trioetcd.client.channel import Caller
from trioetcd.client.key_queue import KeyQueue
from trioetcd.client.keys import Text


class SharedKeyQueue(KeyQueue):
    """The wait queue of a read-write lock, for one reader or writer."""

    def __init__(self, *, channel: Caller, random: Random, name: Text, writes: bool) -> None:
        super().__init__(channel=channel, random=random, name=name)
        readers, writers = self.prefix + b"read/", self.prefix + b"write/"
        self._entry = writers if writes else readers
        self._candidates = (readers, writers) if writes else (writers,)
        if not writes:
            self.prefix = writers

    def is_candidate(self, pair: m.KeyValue) -> bool:
        """Return True if the key conflicts with ours. Only the prefix is checked: other clients use other suffixes."""
        return pair.lease != 0 and pair.key.startswith(self._candidates)

    def _key_of(self, lease: int) -> bytes:
        return self._entry + f"{lease:x}".encode()
