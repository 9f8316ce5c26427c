"""Keeps a standby up to date."""

from __future__ import annotations

from typing import Final

import trio

from trioetcd.api.standby import StandbyResponse
from trioetcd.client import Client, EtcdError
from trioetcd.client.blocks import background
from trioetcd.standby.fence import lift_fence, own_fences
from trioetcd.standby.hashes import Inconclusive, verify
from trioetcd.standby.replicator import FellBehind, Replicator
from trioetcd.standby.resync import DISCARD_ADVICE, resync
from trioetcd.standby.session import NotStandby, StandbySession, header_of, read_status
from trioetcd.standby.source import Caller, Runtime, Source, is_permanent
from trioetcd.storage.changes import Diverged

TAKEOVER_SECONDS: Final = 5.0
"""How long another session must be idle before a replicator takes over. This affects only progress, not safety."""
HEALTHY_LAG_SECONDS_MAX: Final = 60.0
_RETRY_SECONDS: Final = 1.0
_REHASH_SECONDS: Final = 60.0
_FENCE_POLL_SECONDS: Final = 2.0
_REJECTED: Final = "the replicator was rejected: "


class Follower:
    """The process behind `standby follow`: it claims the standby, and starts a new `Replicator` after each error."""

    def __init__(self, *, source: Client, standby: Caller, hash_seconds: float, runtime: Runtime) -> None:
        self._source = source
        self._standby = standby
        self._hash_seconds = hash_seconds
        self._runtime = runtime
        self._started_ms = runtime.now_ms()
        self._hash_due = trio.current_time()
        self._status = StandbyResponse()  # as last read, for use while there is no session
        self._session: StandbySession | None = None
        self._last_session = 0
        self._earlier_fences: set[int] | None = None  # those that existed when this process took over
        self._error = ""
        self.interruptions = self.resyncs = 0
        self.is_resyncing = False

    @property
    def is_active(self) -> bool:
        return self._session is not None

    @property
    def status(self) -> StandbyResponse:
        return self._status if self._session is None else self._session.status

    @property
    def revision(self) -> int:
        return header_of(self.status).revision

    @property
    def lag_seconds(self) -> float:
        """The time since the standby was last complete, or since this process started if that is unknown."""
        return max(self._runtime.now_ms() - (self.status.synced_ms or self._started_ms), 0) / 1000

    @property
    def problem(self) -> str:
        """Why replication is unhealthy, or an empty string."""
        is_late = self.lag_seconds > HEALTHY_LAG_SECONDS_MAX
        return self._error or (f"the standby is {self.lag_seconds:.0f} s behind" if is_late else "")

    async def run(self) -> None:
        """Replicate until the standby is promoted. Raises `Diverged`, `NotStandby` and permanent `EtcdError`s."""
        while True:
            try:
                await self._wait_for_turn()
                await self._follow(await self._claim())
            except NotStandby:
                if not (self._status.active or self._status.promoted_revision):
                    raise
                self._runtime.log.info("the standby has been promoted")
                return
            except Diverged as error:
                await self._record(str(error))
                raise
            except EtcdError as error:
                if is_permanent(error):
                    await self._record(_REJECTED + error.message)
                    raise
                self._runtime.log.warning("replication was interrupted", error=error.message)
                self._error = error.message
                self.interruptions += 1
            finally:
                self._status, self._session = self.status, None
            await trio.sleep(_RETRY_SECONDS)

    async def _wait_for_turn(self) -> None:
        self._status = await read_status(self._standby)
        while self._status.active and self._status.session != self._last_session:
            await trio.sleep(TAKEOVER_SECONDS)
            before, self._status = self._status, await read_status(self._standby)
            if (before.session, before.sequence) == (self._status.session, self._status.sequence):
                break
            self._error = ""
        if self._status.active:  # leave the standby to a process that can reach the source
            await Source(self._source, self._runtime).head()

    async def _claim(self) -> StandbySession:
        session = self._session = await StandbySession.claim(self._standby)
        if session.status.session != self._last_session + 1:
            self._earlier_fences = None
        self._last_session = session.status.session
        return session

    async def _follow(self, session: StandbySession) -> None:
        async with background() as nursery:
            nursery.start_soon(session.keep)
            while True:
                try:
                    await self._replicate(session)
                except FellBehind as error:
                    await self._resync(session, error)

    async def _replicate(self, session: StandbySession) -> None:
        replicator = await session.replicator(self._source, self._runtime)
        async with replicator.running(), background() as nursery:
            nursery.start_soon(self._lift_late_fences, session, replicator.source)
            self._runtime.log.info("following the source", revision=replicator.position.revision)
            self._error = ""
            while True:
                await trio.sleep_until(self._hash_due)
                await self._verify(replicator, session)

    async def _resync(self, session: StandbySession, cause: FellBehind) -> None:
        source = Source(self._source, self._runtime, session.status.source_id)
        await session.confirm()  # completes an interrupted write, so that the status is current
        earlier = session.status.error.removesuffix(f". {DISCARD_ADVICE}")
        if earlier and not earlier.startswith((_REJECTED, FellBehind.PREFIX)):
            raise Diverged(f"{earlier}. {DISCARD_ADVICE}")
        if not await source.is_compacted(header_of(session.status).revision):
            return  # that write has caught up
        self._runtime.log.warning("resyncing from a snapshot", reason=str(cause))
        self.is_resyncing = True
        try:
            await resync(session, source, self._runtime, may_discard=False)
        finally:
            self.is_resyncing = False
        self.resyncs += 1
        self._hash_due = trio.current_time()

    async def _verify(self, replicator: Replicator, session: StandbySession) -> None:
        try:
            revision = await verify(replicator, session)
        except Inconclusive as error:
            self._runtime.log.warning(error.message)
            self._hash_due = trio.current_time() + min(self._hash_seconds, _REHASH_SECONDS)
        else:
            self._runtime.log.info("the hashes of the source and the standby match", revision=revision)
            self._hash_due = trio.current_time() + self._hash_seconds

    async def _lift_late_fences(self, session: StandbySession, source: Source) -> None:
        """Lift fences that appear during this session. They can only be delayed requests of abandoned promotions.

        Earlier fences stay, because their promotions may have switched clients to the standby.
        """
        while True:
            fences = await own_fences(source, session.status)
            if self._earlier_fences is None:
                self._earlier_fences = fences
            for fence_id in sorted(fences - self._earlier_fences):
                await session.confirm()
                await lift_fence(source, fence_id)
                self._runtime.log.warning("lifted a fence that arrived after its promotion was abandoned")
            await trio.sleep(_FENCE_POLL_SECONDS)

    async def _record(self, failure: str) -> None:
        """Show a failure in the standby's status. A rejection never replaces the record of a divergence."""
        try:
            session = await StandbySession.claim(self._standby)
            if not (session.status.error and failure.startswith(_REJECTED)):
                await session.report(error=failure)
        except (EtcdError, NotStandby) as error:
            self._runtime.log.warning("failed to record the error in the standby", error=str(error))
