"""Detects data inconsistency by comparing key hashes across members (etcd's server/etcdserver/corrupt.go).

The startup check compares this member with its peers before it serves anything. The periodic check runs on the leader
and raises CORRUPT alarms, which block writes until an operator disarms them. The leader may be the corrupt member, so
the majority decides: every member that differs from it gets an alarm. Without a majority, the alarm has member ID 0.
The majority must include most of the voters, because a learner is usually a recent copy of the leader, with its errors.

Members that are down, far behind or compacted to a different revision cannot be compared, and are logged.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.config import StartRefused, how_to_replace
from trioetcd.config.advice import advise, then
from trioetcd.log import Logger
from trioetcd.node.consensus.proposals import Proposals
from trioetcd.node.consensus.reads import LinearizableReads
from trioetcd.node.leadership import Leadership
from trioetcd.node.maintenance.hashing import hash_keys
from trioetcd.node.protocols import HashSource, HashUnavailable, PeerHash
from trioetcd.storage.internal_ops import AlarmRaised
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.members import Member
from trioetcd.storage.mvcc.hash import HashKv
from trioetcd.storage.requests import RaftRequest

UNKNOWN_MEMBER: Final = 0

PEER_SLOWDOWN_MAX: Final = 4
"""After its own hash, a member waits for its peers this many times as long as that took, plus a response timeout."""

_LAG_SECONDS: Final = 2.0
"""How long a peer may take to apply the revision and the compaction. Under steady writes, a follower always lags."""
_LAG_POLL_SECONDS: Final = 0.2

_RETRY_PAUSE_FACTOR: Final = 10
"""An incomplete check of a compaction is repeated after this many times the hashing time, to limit the CPU cost."""

_CORRUPT: Final = int(m.AlarmType.CORRUPT)


class Hashes(NamedTuple):
    own: HashKv
    peers: dict[int, PeerHash]  # by member ID
    cluster_size: int
    own_seconds: float


async def collect_hashes(machine: StateMachine, own_id: int, source: HashSource, log: Logger) -> Hashes:
    """Hash the latest revision here and on the other members. Peers that provide no hash are logged and omitted.

    All members start together, so that a compaction is unlikely to come between them. May raise `ApiError`.
    """
    revision, compacted, started = machine.store.revision, machine.store.compact_revision, trio.current_time()
    peers = [member for member in machine.members.members() if member.id != own_id]
    hashes: dict[int, PeerHash] = {}
    reasons: dict[int, str] = {}

    async def fetch(peer: Member) -> None:
        try:
            hashes[peer.id] = await _fetch_when_applied(source, peer.peer_urls, revision, compacted)
        except HashUnavailable as error:
            reasons[peer.id] = str(error)

    own: HashKv | ApiError
    async with trio.open_nursery() as nursery:
        for peer in peers:
            nursery.start_soon(fetch, peer)
        try:
            own = await hash_keys(machine, revision)
            own_seconds = trio.current_time() - started
            nursery.cancel_scope.relative_deadline = source.response_seconds + PEER_SLOWDOWN_MAX * own_seconds
        except ApiError as error:  # the nursery would wrap it in an exception group
            own = error
            nursery.cancel_scope.cancel()
    if isinstance(own, ApiError):
        raise own
    for peer in peers:
        if peer.id not in hashes:
            _log_skipped(log, peer.id, reasons.get(peer.id, f"timed out after {trio.current_time() - started:.0f} s"))
    return Hashes(own, hashes, 1 + len(peers), own_seconds)


async def _fetch_when_applied(source: HashSource, urls: Sequence[str], revision: int, compacted: int) -> PeerHash:
    deadline = trio.current_time() + _LAG_SECONDS
    while True:
        try:
            found = await source.fetch(urls, revision)
            if found.compact_revision >= compacted or trio.current_time() >= deadline:
                return found
        except HashUnavailable as error:
            if str(error) != ErrorKind.FUTURE_REV.message or trio.current_time() >= deadline:
                raise
        await trio.sleep(_LAG_POLL_SECONDS)


def _log_skipped(log: Logger, member_id: int, reason: str) -> None:
    log.warning("the corruption check skipped a member", member_id=f"{member_id:x}", reason=reason)


def _is_comparable(own: HashKv, member_id: int, peer: PeerHash, log: Logger) -> bool:
    if peer.compact_revision != own.compact_revision:
        _log_skipped(log, member_id, f"its compact revision is {peer.compact_revision}, not {own.compact_revision}")
    return peer.compact_revision == own.compact_revision


async def refuse_corrupt_start(*, machine: StateMachine, member_id: int, source: HashSource, log: Logger) -> None:
    """Raise `StartRefused` if any peer has a different hash at this member's revision."""
    own, peers, *_ = await collect_hashes(machine, member_id, source, log)
    compared = {one: peer.hash for one, peer in peers.items() if _is_comparable(own, one, peer, log)}
    different = [f"{one:x}" for one in sorted(compared) if compared[one] != own.hash]
    log.info(
        "compared key hashes with the other members", revision=own.revision, members=len(compared), different=different
    )
    if different:
        raise StartRefused(
            advise(
                f"member {member_id:x} found data inconsistency with peers: its keys at revision {own.revision} "
                f"differ from those of {', '.join(different)}",
                then("; ", "identify the corrupt member"),
                then(", ", "stop it and start the others"),
                then("; ", "then, ", how_to_replace("MEMBER")),
            )
        )


class Comparison(NamedTuple):
    revision: int
    states: dict[int, str]  # by member ID, for the members that could be compared
    cluster_size: int

    @property
    def is_complete(self) -> bool:
        return len(self.states) == self.cluster_size

    def describe(self) -> list[str]:
        return [f"{one:x}: {state}" for one, state in sorted(self.states.items())]


async def compare_members(
    machine: StateMachine, own_id: int, hashes: Hashes, reads: LinearizableReads, log: Logger
) -> Comparison:
    """Return each member's state at this member's revision. May raise `ApiError`."""
    own = hashes.own
    await reads.wait_linearizable()
    states = {own_id: f"{own.hash:08x}"}
    for member_id, peer in hashes.peers.items():
        # After the linearizable read, no peer with the same history can have reported a higher revision.
        if peer.revision > machine.store.revision or peer.compact_revision > machine.store.compact_revision:
            states[member_id] = f"{peer.hash:08x}, ahead of the leader"
        elif _is_comparable(own, member_id, peer, log):
            states[member_id] = f"{peer.hash:08x}"
    return Comparison(own.revision, states, hashes.cluster_size)


def find_corrupt(states: Mapping[int, str], cluster_size: int, voters: Collection[int]) -> list[int]:
    """Return the members whose state differs from the majority's, or `UNKNOWN_MEMBER` if there is no majority."""
    (common, count), *others = Counter(states.values()).most_common()
    votes = sum(states.get(one) == common for one in voters)
    if others and (count <= cluster_size // 2 or votes <= len(voters) // 2):
        return [UNKNOWN_MEMBER]
    return sorted(member_id for member_id, state in states.items() if state != common)


class CorruptionCheck:
    """The leader's periodic hash comparison. With `after_compactions`, it runs only after a new compaction.

    `results` counts the checks by outcome: `consistent`, `inconsistent`, or `incomplete` if a member was not compared.
    """

    def __init__(
        self,
        *,
        machine: StateMachine,
        leadership: Leadership,
        reads: LinearizableReads,
        proposals: Proposals,
        source: HashSource,
        interval_seconds: float,
        results: Counter[str],
        log: Logger,
        after_compactions: bool = False,
    ) -> None:
        self._after_compactions = after_compactions
        self._compacted = machine.store.compact_revision  # as of the last complete check
        self._hash_seconds = 0.0  # how long this member's last hash took
        self._machine = machine
        self._leadership = leadership
        self._reads = reads
        self._proposals = proposals
        self._source = source
        self._interval_seconds = interval_seconds
        self._results = results
        self._log = log
        results.update(consistent=0, inconsistent=0, incomplete=0)  # Prometheus sees no increase in a new series

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Check periodically while this member is the leader, until cancelled."""
        task_status.started()
        while True:
            await trio.sleep(self._interval_seconds)
            compacted = self._machine.store.compact_revision
            if not self._leadership.is_leader or (self._after_compactions and compacted == self._compacted):
                continue
            try:
                result, is_complete = await self._check()
            except ApiError as error:
                self._log.warning("failed to complete the corruption check", error=error.message)
                result, is_complete = "incomplete", False
            self._results[result] += 1
            if is_complete:
                self._compacted = compacted
            elif self._after_compactions:
                await trio.sleep(_RETRY_PAUSE_FACTOR * self._hash_seconds)

    async def _check(self) -> tuple[str, bool]:
        """Compare hashes, raise any alarms, and return the outcome and whether every member was compared.

        May raise `ApiError`.
        """
        hashes = await collect_hashes(self._machine, self._leadership.member_id, self._source, self._log)
        self._hash_seconds = hashes.own_seconds
        found = await compare_members(self._machine, self._leadership.member_id, hashes, self._reads, self._log)
        if corrupt := find_corrupt(found.states, found.cluster_size, self._machine.applied.conf_state.voters):
            await self._raise_alarms(corrupt, found)
            return "inconsistent", found.is_complete
        return "consistent" if found.is_complete else "incomplete", found.is_complete

    async def _raise_alarms(self, corrupt: list[int], found: Comparison) -> None:
        log = self._log.bind(revision=found.revision, hashes=found.describe())
        for member_id in corrupt:
            if member_id == UNKNOWN_MEMBER:
                log.error("detected inconsistent keys, but no majority agrees, so the corrupt member is unknown")
            else:
                log.error(
                    "detected inconsistent keys on a member",
                    member_id=f"{member_id:x}",
                    remedy="stop that member, so that it cannot send its data to its replacement; then, "
                    f"{how_to_replace(f'{member_id:x}')}; finally, run `trioetcd alarm disarm`",
                )
            if not self._machine.alarms.is_raised(member_id, _CORRUPT):
                alarm = AlarmRaised(member_id=member_id, alarm=_CORRUPT)
                await self._proposals.submit(RaftRequest(alarm), bounded=False)
