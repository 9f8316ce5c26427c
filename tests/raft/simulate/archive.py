"""A member's `LogArchive`. Like the server's, it reads one page per request, and may refuse in favor of a snapshot."""

from collections.abc import Callable, Sequence
from random import Random
from typing import TYPE_CHECKING

from tests.raft.simulate.faults import TICK
from trioetcd.raft import Entry, LogArchive
from trioetcd.raft.sizes import limit_size

if TYPE_CHECKING:
    from tests.raft.simulate.world import World


class Archive(LogArchive):
    """Only committed entries are compacted, so the chosen entries stand in for the member's WAL."""

    def __init__(self, *, world: World, chance: Random, resume: Callable[[int], None]) -> None:
        self._world = world
        self._chance = chance
        self._resume = resume
        self._requests: dict[int, int] = {}  # the index of each waiting follower's last entry
        self._terms: dict[int, int] = {}  # of the entries that have been read
        self._page: Sequence[Entry] = ()  # offered only during `resume`
        self._refused_index = world.checks.first_index - 1

    def may_have(self, after: int) -> bool:
        return self._world.plan.archive_reads and after > self._refused_index

    def term(self, index: int) -> int:
        return self._terms.get(index, 0)

    def entries(self, after: int, max_size_bytes: int) -> Sequence[Entry]:
        if not self._page or after + 1 < self._page[0].index:
            return ()
        return limit_size(self._page[after + 1 - self._page[0].index :], max_size_bytes)

    def extra_inflight_bytes(self, member: int) -> int:
        return 0

    def request(self, member: int, after: int) -> None:
        if member not in self._requests:
            self._world.schedule(1 + self._chance.randrange(TICK // 2), self._read, member)
        self._requests[member] = after

    def _read(self, member: int) -> None:
        after, checks = self._requests.pop(member), self._world.checks
        if self._chance.random() < 0.1:
            self._refused_index = max(self._refused_index, after)
        else:
            read = checks.chosen[after - checks.first_index :][: self._chance.choice((2, 10, 100))]
            self._terms |= {entry.index: entry.term for entry in read}
            self._page = read[1:]
            self._world.count("archive read")
        self._resume(member)
        self._page = ()
