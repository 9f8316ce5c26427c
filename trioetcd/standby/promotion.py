"""Promotes a standby so that no acknowledged write is lost and the two clusters never both accept writes.

    claim --> catch up, compare hashes --> fence --> drain, verify --> switch clients --> check fence --> open

To open the standby is to send it the OPEN request, which permanently enables writes.

The fence is a CORRUPT alarm in the source. It goes through the source's log, so every later write fails, including
lease expiry. Its member ID is not a real member's: the high half identifies the standby, and the low half the attempt.

Invariant: a fence is lifted only when the attempt that raised it can no longer open the standby. Either it never sent
OPEN, or a later claim has ended its session. An attempt therefore claims before it fences, and never claims again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

import trio

from trioetcd.api import messages as m
from trioetcd.api.standby import StandbyResponse
from trioetcd.client import Client, EtcdError
from trioetcd.client.blocks import background
from trioetcd.standby.replication import compare_hashes, verify
from trioetcd.standby.replicator import Replicator
from trioetcd.standby.session import NotStandby, StandbySession, header_of, read_status
from trioetcd.standby.source import Runtime, Source, WrongCluster, call, is_permanent
from trioetcd.storage.changes import Diverged

_LIFT_SECONDS: Final = 30.0
_CAUGHT_UP_SECONDS: Final = 0.25
_CATCH_UP_ROUNDS: Final = 20
_RECHECK_SECONDS: Final = 0.5
_RECOVERY: Final = "run `trioetcd standby promote` again, or `trioetcd standby unfence` to keep using the source"


class PromotionFailed(Exception):
    """The promotion failed. The message gives the cause and the resulting state of the source."""


class Promoted(NamedTuple):
    revision: int
    verified_revision: int
    pause_seconds: float


class Promotion:
    """One attempt to promote a standby.

    Args:
        switch: redirects clients while neither cluster accepts writes. It may stop the source.
        pause_seconds_max: the time after fencing at which the attempt is abandoned.
        fenced_hash_seconds_max: the final revision is hashed while writes are paused if the first comparison took no
            longer than this. Otherwise it is hashed after writes resume.
    """

    def __init__(
        self,
        *,
        source: Client,
        standby: Client,
        runtime: Runtime,
        switch: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint,
        pause_seconds_max: float = 30.0,
        fenced_hash_seconds_max: float = 0.5,
    ) -> None:
        self._source = Source(source, runtime)
        self._standby = standby
        self._runtime = runtime
        self._switch = switch
        self._pause_seconds_max = pause_seconds_max
        self._fenced_hash_seconds_max = fenced_hash_seconds_max
        self._timeout = trio.CancelScope()
        self._fence_id = 0  # set before the fence is requested
        self._fenced_at = 0.0
        self._may_open = False  # set before OPEN is sent

    async def run(self) -> Promoted:
        """Promote the standby, or raise `PromotionFailed`. Cancellation rolls back in the same way as a failure."""
        try:
            promoted = await self._promote()
        except BaseException as error:
            with trio.CancelScope(shield=True):
                outcome = await self._roll_back()
            if isinstance(error, EtcdError | Diverged | NotStandby | PromotionFailed | OSError):
                raise PromotionFailed(f"{error}; {outcome}") from error
            self._runtime.log.warning("the promotion was interrupted", outcome=outcome)
            raise
        self._runtime.log.info("the standby now accepts writes", revision=promoted.revision)
        return promoted if promoted.verified_revision == promoted.revision else await self._verify_late(promoted)

    async def _promote(self) -> Promoted:
        with self._timeout:
            session = await StandbySession.claim(self._standby)
            replicator = await session.replicator(self._source.client, self._runtime)
            self._source = replicator.source  # checks the cluster ID, in case `switch` redirects this client too
            async with background() as nursery:
                nursery.start_soon(_keep_claim, session)
                async with replicator.running():
                    revision, verified = await self._fence_and_drain(replicator, session)
                await self._switch()
                await self._recheck_fence(session, revision)
            self._may_open = True
            await session.open(revision)
            return Promoted(revision, verified, trio.current_time() - self._fenced_at)
        raise PromotionFailed(f"the promotion did not finish within {self._pause_seconds_max:g} s of fencing")

    async def _fence_and_drain(self, replicator: Replicator, session: StandbySession) -> tuple[int, int]:
        source = replicator.source
        await _own_fences(source, _tag_of(session.status))
        await _drain(replicator)
        started = trio.current_time()
        verified = await verify(replicator, session)
        is_hash_quick = trio.current_time() - started <= self._fenced_hash_seconds_max
        await _check_writable(self._standby)
        for _ in range(_CATCH_UP_ROUNDS):  # hashing may have left a backlog, which would lengthen the pause
            started = trio.current_time()
            await replicator.catch_up()
            if trio.current_time() - started < _CAUGHT_UP_SECONDS:
                break

        self._runtime.log.info("fencing the source", verified_revision=verified)
        self._fenced_at = trio.current_time()
        self._timeout.deadline = self._fenced_at + self._pause_seconds_max
        self._fence_id = _new_fence_id(session, self._runtime)
        await source.call(m.AlarmRequest(m.AlarmAction.ACTIVATE, self._fence_id, m.AlarmType.CORRUPT))
        revision = (await source.head()).revision
        if not await _drain(replicator):
            raise PromotionFailed("the source did not report the TTL of every lease")
        if is_hash_quick and verified != revision:
            verified = await verify(replicator, session)
        if await source.auth_version() != replicator.position.auth_version:
            raise PromotionFailed("users or roles changed during the promotion")
        await self._check_fence(session, revision)
        return revision, verified

    async def _check_fence(self, session: StandbySession, revision: int) -> None:
        fences = await _own_fences(self._source, _tag_of(session.status))
        if self._fence_id not in fences or (await self._source.head()).revision != revision:
            raise PromotionFailed("the source's alarm was disarmed during the promotion")

    async def _recheck_fence(self, session: StandbySession, revision: int) -> None:
        """Check the fence after the switch, unless the switch has made the source unreachable."""
        reason = f"no response within {_RECHECK_SECONDS:g} s"
        with trio.move_on_after(_RECHECK_SECONDS):
            try:
                await self._check_fence(session, revision)
            except (EtcdError, WrongCluster) as error:
                reason = str(error)
            else:
                return
        self._runtime.log.info("the source's fence was not checked after the switch", reason=reason)

    async def _roll_back(self) -> str:
        """Lift the fence if that is safe. Return a description of the resulting state."""
        if not self._fence_id:
            return "this attempt did not fence the source"
        if self._may_open:
            try:
                await StandbySession.claim(self._standby)
            except NotStandby:
                return "the standby was promoted nevertheless, and the source stays fenced"
            except EtcdError:
                return f"the standby may have been promoted, so the source stays fenced: {_RECOVERY}"
        try:
            await _lift(self._source, self._fence_id)
        except (EtcdError, Diverged) as error:
            return f"the fence could not be lifted ({error}): {_RECOVERY}"
        return "this attempt's fence was lifted, and it did not promote the standby"

    async def _verify_late(self, promoted: Promoted) -> Promoted:
        try:
            verified = await compare_hashes(self._source, self._standby, trio.lowlevel.checkpoint)
        except (EtcdError, WrongCluster) as error:
            self._runtime.log.warning("the final revision was not hashed", error=str(error))
            return promoted
        except Diverged as error:
            raise PromotionFailed(f"the standby was promoted and the source stays fenced, but {error}") from error
        return promoted._replace(verified_revision=verified)


async def force_promotion(*, source: Client | None, standby: Client, bump: int, runtime: Runtime) -> StandbyResponse:
    """Promote a standby whose source is lost, and return its last status. Fails if `source` still accepts writes."""
    if source is not None:
        try:
            alarms = await _corrupt_alarms(Source(source, runtime))
        except EtcdError as error:
            if is_permanent(error):
                raise
            runtime.log.info("the source is unavailable", error=error.message)
            source = None
        else:
            if not alarms:
                raise PromotionFailed("the source is running and not fenced: stop it, or use --fence-source instead")
    session = await StandbySession.claim(standby)
    if source is not None:  # the existing alarm may belong to an attempt that is about to lift it
        await call(source, m.AlarmRequest(m.AlarmAction.ACTIVATE, _new_fence_id(session, runtime), m.AlarmType.CORRUPT))
    status, revision = session.status, header_of(session.status).revision
    await session.open(revision, bump=bump + max(status.source_revision - revision, 0))
    return status


async def unfence(*, source: Client, standby: Client, runtime: Runtime) -> int:
    """Lift the fences of interrupted promotions and return their number. Raises `NotStandby` if already promoted."""
    status = await read_status(standby)
    cluster = Source(source, runtime, status.source_id)
    # List first: the claim then ends the session of every attempt whose fence is in the list.
    fences = [one for one in await _corrupt_alarms(cluster) if one >> 32 == _tag_of(status)]
    await StandbySession.claim(standby)
    for fence_id in fences:
        await _lift(cluster, fence_id)
    return len(fences)


async def _keep_claim(session: StandbySession) -> None:
    """Keep the session active, so that a waiting replicator does not take over."""
    while True:
        await trio.sleep(1)
        await session.report(error=session.status.error)


async def _drain(replicator: Replicator) -> bool:
    await replicator.catch_up()
    await replicator.sync_compaction()
    await replicator.sync_auth()
    return await replicator.sync_leases()


async def _check_writable(standby: Client) -> None:
    status = await call(standby, m.StatusRequest())
    if status.errors:
        raise PromotionFailed(f"the standby is unhealthy: {', '.join(status.errors)}")
    if 0 < status.dbSizeQuota <= status.dbSizeInUse:
        raise PromotionFailed("the standby's data exceeds its --quota-backend-bytes, so it would reject writes")


def _new_fence_id(session: StandbySession, runtime: Runtime) -> int:
    return _tag_of(session.status) << 32 | runtime.random.getrandbits(32) | 1


def _tag_of(status: StandbyResponse) -> int:
    return header_of(status).cluster_id >> 32


async def _corrupt_alarms(source: Source) -> list[int]:
    response = await source.call(m.AlarmRequest(m.AlarmAction.GET))
    return [one.memberID for one in response.alarms if one.alarm == m.AlarmType.CORRUPT]


async def _own_fences(source: Source, tag: int) -> list[int]:
    """List this standby's fences. Any other CORRUPT alarm prevents promotion."""
    alarms = await _corrupt_alarms(source)
    if any(one >> 32 != tag for one in alarms):
        raise PromotionFailed("the source has another CORRUPT alarm: it is corrupt, or another standby has fenced it")
    return alarms


async def _lift(source: Source, fence_id: int) -> None:
    deadline = trio.current_time() + _LIFT_SECONDS
    while True:
        try:
            await source.call(m.AlarmRequest(m.AlarmAction.DEACTIVATE, fence_id, m.AlarmType.CORRUPT))
            return
        except EtcdError as error:
            if is_permanent(error) or trio.current_time() >= deadline:
                raise
        await trio.sleep(0.1)
