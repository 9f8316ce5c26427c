"""Batches that were proposed but not yet applied, and the rules that prove a batch lost.

A lost batch can never commit, so its requests can be proposed again and are still applied exactly once. Both rules rely
on this member applying every committed entry in order, and recognizing its own batches.

1. **A later term.** A batch proposed in term T is appended by the leader of T or not at all (`raft/forwarding.py`), so
   its entry has term T. Terms never decrease along the log. Once an entry of a later term is applied, every committed
   entry of term T has been applied too.
2. **A later batch.** A leader appends a member's batches in the order in which they were proposed. Once a batch is
   applied, no earlier batch of the same term can follow it. Every release that is accepted as a peer keeps this order
   (`peer/releases.py`).

A snapshot replaces entries that this member never sees. A batch that was in flight then may already have been applied,
so when either rule fires, its outcome is unknown and its writes must not be repeated.
"""

from collections import OrderedDict
from collections.abc import Iterator
from itertools import takewhile
from typing import NamedTuple

from trioetcd.scheduling.fairness.flows import Client
from trioetcd.scheduling.waiters import Waiter
from trioetcd.storage.requests import RaftRequest, proposal_id


class Batch(NamedTuple):
    """The data of one entry, with its requests, their waiters and their submission times, oldest first."""

    id: int
    term: int
    data: bytes
    proposed_at: float
    requests: tuple[RaftRequest, ...]
    waiters: tuple[Waiter, ...]
    submitted_at: tuple[float, ...]
    costs: dict[Client, int]


class InFlight:
    """The batches in flight, in the order in which they were proposed."""

    def __init__(self) -> None:
        self._batches: OrderedDict[int, Batch] = OrderedDict()
        self._uncertain: set[int] = set()  # IDs of the batches that were in flight at the latest snapshot install
        self.size_bytes = 0  # of the batches' data
        self.costs: dict[Client, int] = {}  # the sum of the batches' costs, without zeros

    def __iter__(self) -> Iterator[Batch]:
        return iter(self._batches.values())

    def add(self, batch: Batch) -> None:
        if self._batches:
            newest = next(reversed(self._batches.values()))
            assert newest.term <= batch.term, f"a batch of term {batch.term} follows one of term {newest.term}"
            assert batch.id not in self._batches, f"batch {batch.id:x} is already in flight"
        self._batches[batch.id] = batch
        self.size_bytes += len(batch.data)
        for client, cost in batch.costs.items():
            self.costs[client] = self.costs.get(client, 0) + cost

    def pop(self, batch_id: int) -> Batch | None:
        batch = self._batches.pop(batch_id, None)
        if batch is not None:
            self.size_bytes -= len(batch.data)
            for client, cost in batch.costs.items():
                if rest := self.costs.pop(client) - cost:
                    self.costs[client] = rest
        return batch

    def find(self, data: bytes, term: int) -> Batch | None:
        """Return the batch that an entry of `term` holds, if it was proposed here.

        The data and the term must match as well as the ID. IDs can repeat if the clock is set back before a restart,
        and applying the wrong requests would make this member's state diverge.
        """
        if not self._batches:
            return None
        oldest = next(iter(self._batches.values()))  # batches are normally applied in order
        batch = oldest if oldest.data is data else self._batches.get(proposal_id(data))
        if batch is None or batch.data != data or term < batch.term:
            return None
        assert term == batch.term, f"a batch of term {batch.term} was appended in term {term}, which breaks rule 1"
        return batch

    def lost_before_term(self, applied_term: int) -> list[Batch]:
        """Return the batches that are lost because an entry of `applied_term` was applied (rule 1)."""
        return list(takewhile(lambda batch: batch.term < applied_term, self)) if self._batches else []

    def lost_before_batch(self, applied_id: int) -> list[Batch]:
        """Return the batches that are lost because a later one, which is still listed here, was applied (rule 2)."""
        if applied_id not in self._batches or applied_id == next(iter(self._batches)):
            return []
        return list(takewhile(lambda batch: batch.id != applied_id, self))

    def note_snapshot(self) -> None:
        self._uncertain = set(self._batches)

    def may_have_been_applied(self, lost: Batch) -> bool:
        return lost.id in self._uncertain

    def needs_probe(self, proposed_before: float) -> bool:
        """Return whether the newest batch is overdue, and rule 2 could prove it lost if another one followed it."""
        newest = next(reversed(self._batches.values()), None)
        if newest is None or newest.proposed_at > proposed_before:
            return False
        return any(batch.waiters for batch in self)
