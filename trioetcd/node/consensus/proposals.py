"""Writes on their way through the log: from the task that asks to the batch that is proposed, and back.

A task hands its request over and parks once. The driver's next round takes everything that waits and proposes it as
one entry; when that entry is applied, every task in it is woken with its own result. So the cost of a round (one
entry, one WAL record, one sync, one engine batch) is shared by all that came in the meantime.

Deadlines are not a cancel scope each: requests are kept in the order they came, so a look at the oldest at every tick
finds all that are overdue, and costs a waiting request nothing.
"""

from __future__ import annotations

import math
from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from trioetcd.api.errors import ApiError, Code, ErrorKind
from trioetcd.api.proto_codec import encoded_size
from trioetcd.metrics.durations import Histogram
from trioetcd.node.consensus.gathering import gather
from trioetcd.node.parking import Parked, Signal, Waiter
from trioetcd.raft.types import make
from trioetcd.storage.growth import COPIES_MAX, copied_values
from trioetcd.storage.requests import (
    PROPOSAL_BYTES_MAX,
    Proposal,
    RaftRequest,
    decode_proposal,
    encode_request,
    join_proposal,
    proposal_id,
)

BATCH_BYTES_MAX: Final = 1 << 20  # etcd's MaxSizePerMsg: what one append message holds
BATCH_REQUESTS_MAX: Final = 1024
NOBODY: Final = 0
"""No batch has this id."""

DROPPED: Final = (Code.UNKNOWN, "raft proposal dropped")
"""The core refused: leadership is being transferred, or too much is uncommitted (etcd-raft's ErrProposalDropped)."""
WAITING_REQUESTS_MAX: Final = 5000
"""Requests that wait to be proposed: the next are refused."""
UNAPPLIED_ENTRIES_MAX: Final = 5000
"""Entries that are committed and not applied: with more, all requests are refused (etcd's limit)."""

# What etcd's InternalRaftRequest adds to the request it holds: a header of 11 bytes (one less where the ID in it is
# small) with tag and length of 3, and the request's own tag and length of 4. `--max-request-bytes` is about that form.
_ENVELOPE_BYTES: Final = 18


class ProposalsStatus(NamedTuple):
    """Counts of requests by stage."""

    waiting: int
    in_flight: int
    failed: int


_Waiting = tuple[RaftRequest, bytes, Waiter, float]
"""A request, its bytes in the entry, who waits for its result, and since when. Plain tuples are made in a tenth of the
instructions of objects, and `zip` turns them into the columns of a batch."""


class Batch(NamedTuple):
    """One entry's data, and its requests with their waiters and times of submission."""

    id: int
    data: bytes
    requests: tuple[RaftRequest, ...]
    waiters: tuple[Waiter, ...]
    submitted_at: tuple[float, ...]


class Proposals:
    """The requests that wait to be proposed, and those that are proposed and not yet applied."""

    def __init__(
        self,
        *,
        next_id: Callable[[], int],
        work: Signal,
        clock: Callable[[], float],
        timeout_seconds: float,
        request_bytes_max: int,
        explain_timeout: Callable[[float], ApiError],
        slow_seconds: float = math.inf,
    ) -> None:
        self._next_id = next_id
        self._work = work
        self._clock = clock
        self._timeout_seconds = timeout_seconds
        self._request_bytes_max = request_bytes_max
        self._checked_bytes_min = request_bytes_max // 2
        self._explain_timeout = explain_timeout
        self._slow_seconds = slow_seconds
        self._waiting: deque[_Waiting] = deque()
        self._waiting_max = WAITING_REQUESTS_MAX
        self._in_flight: OrderedDict[int, Batch] = OrderedDict()
        self._failed = 0
        self.durations: Final = Histogram(first_bound_seconds=0.001, bounds=14)
        """Of each applied batch, the wait of its oldest request."""

    async def submit(self, request: RaftRequest, *, bounded: bool = True) -> object:
        """Replicate and apply a request; return its response.

        Raises `ApiError`: the refusal that apply decided on, a request that is too large, too many at once, or a
        timeout that names its cause. After a timeout, or after cancellation, the request may still be applied.
        `bounded=False` is for the few requests of the member itself that must not starve when clients are too many.
        """
        parked = Parked()
        self.enqueue(request, parked, bounded=bounded)
        return await parked.wait()

    def enqueue(self, request: RaftRequest, waiter: Waiter, bounded: bool = True) -> None:  # noqa: FBT001, FBT002 # keyword-only costs 300 instructions
        """As `submit`, for a waiter that gets the result, or the error; what is refused at once is raised."""
        if bounded and len(self._waiting) >= self._waiting_max:
            raise ApiError.of(ErrorKind.REQUEST_TOO_MANY_REQUESTS)
        encoded = encode_request(request)
        if len(encoded) >= self._checked_bytes_min:
            self._check_size(request, encoded)
        self._waiting.append((request, encoded, waiter, self._clock()))
        if not self._work.is_set:
            self._work.set()

    def _check_size(self, request: RaftRequest, encoded: bytes) -> None:
        """Refuse what is larger than `--max-request-bytes`; the exact size is computed only when it may be."""
        size_bytes = encoded_size(request.op) + _ENVELOPE_BYTES
        if size_bytes > self._request_bytes_max or len(encoded) > PROPOSAL_BYTES_MAX:
            raise ApiError.of(ErrorKind.REQUEST_TOO_LARGE)

    def note_unapplied(self, entries: int) -> None:
        """Refuse requests from now on, or take them, by the number of entries that are committed and not applied."""
        self._waiting_max = 0 if entries > UNAPPLIED_ENTRIES_MAX else WAITING_REQUESTS_MAX

    async def gather(self) -> None:
        """Let a burst that is being read join what waits."""
        await gather(self._waiting)

    def take_batch(self) -> Batch | None:
        """Turn what waits into the next entry, as much as one holds; None when nothing waits.

        What is cancelled by now is left out.
        """
        if not self._waiting or not (taken := self._take_some()):
            return None
        requests, encoded, waiters, submitted_at = zip(*taken, strict=True)
        batch_id = self._next_id()
        batch = make(Batch, (batch_id, join_proposal(batch_id, encoded), requests, waiters, submitted_at))
        self._in_flight[batch_id] = batch
        return batch

    def _take_some(self) -> list[_Waiting]:
        """Take the first requests that are still waited for, as many as an entry holds."""
        waiting = self._waiting
        taken: list[_Waiting] = []
        size_bytes = copies = 0
        while waiting and len(taken) < BATCH_REQUESTS_MAX:
            request, encoded, waiter, _ = waiting[0]
            if not waiter.is_waiting:
                waiting.popleft()
                self._failed += 1  # as etcd counts those whose clients went away, or set a deadline that passed
                continue
            size_bytes += len(encoded)
            copies += copied_values(request.op)
            if taken and (size_bytes > BATCH_BYTES_MAX or copies > COPIES_MAX):
                break
            taken.append(waiting.popleft())
        return taken

    def refuse(self, batch: Batch) -> None:
        """The core did not take the batch: tell everyone in it."""
        for waiter in self._in_flight.pop(batch.id).waiters:
            self._fail(waiter, ApiError(*DROPPED))

    def proposal_of(self, data: bytes) -> Proposal:
        """The proposal in an entry: the original object if it was proposed here and is still waited for, else decoded.

        The data must match, not only the ID: a clock set back before a restart can repeat an ID, and applying another
        entry's requests would make this member's state differ from all others'. Nobody here waits for a decoded one.
        """
        if not self._in_flight:
            return decode_proposal(data, NOBODY)
        oldest = next(iter(self._in_flight.values()))  # they are applied in their order
        batch = oldest if oldest.data is data else self._in_flight.get(proposal_id(data))
        if batch is None or batch.data != data:
            return decode_proposal(data, NOBODY)
        return make(Proposal, (batch.id, batch.requests))

    def resolve(self, batch_id: int, results: Sequence[object]) -> None:
        """Wake everyone in an applied batch with their own result. A batch of another member is nobody's here."""
        batch = self._in_flight.pop(batch_id, None)
        if batch is None:
            return
        waited = self._clock() - batch.submitted_at[0]
        self.durations.observe(waited)
        if waited > self._slow_seconds:
            for waiter, submitted_at in zip(batch.waiters, batch.submitted_at, strict=True):
                self._note_slow(waiter, submitted_at)
        for waiter, result in zip(batch.waiters, results, strict=True):
            if not waiter.is_waiting:
                self._failed += 1
            elif type(result) is not int and isinstance(result, ApiError):  # most are revisions
                waiter.fail(result)
            else:
                waiter.wake(result)

    def _note_slow(self, waiter: Waiter, submitted_at: float) -> None:
        waited = self._clock() - submitted_at
        if waiter.is_waiting and waited > self._slow_seconds:
            waiter.note_slow(waited)

    def expire(self) -> None:
        """Fail overdue requests. Both queues, and the requests of a batch, are in the order of submission."""
        overdue = self._clock() - self._timeout_seconds
        while self._waiting:
            _, _, waiter, submitted_at = self._waiting[0]
            if submitted_at > overdue:
                break
            self._waiting.popleft()
            self._note_slow(waiter, submitted_at)
            self._fail(waiter, ApiError.of(ErrorKind.PROPOSAL_DEADLINE))
        while self._in_flight:
            batch = next(iter(self._in_flight.values()))
            for waiter, submitted_at in zip(batch.waiters, batch.submitted_at, strict=True):
                if submitted_at > overdue:
                    return  # the batch stays for the rest of it, and is counted when it ends
                if waiter.is_waiting:
                    self._note_slow(waiter, submitted_at)
                    waiter.fail(self._explain_timeout(submitted_at))
            del self._in_flight[batch.id]
            self._failed += len(batch.waiters)

    def _fail(self, waiter: Waiter, error: ApiError) -> None:
        self._failed += 1
        waiter.fail(error)

    def status(self) -> ProposalsStatus:
        """Return the number of requests at each stage."""
        in_flight = sum(len(one.waiters) for one in self._in_flight.values())
        return ProposalsStatus(len(self._waiting), in_flight, self._failed)
