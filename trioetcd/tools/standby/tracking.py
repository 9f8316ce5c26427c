"""Stands between a replicator and its standby, and lets changes through only while they continue the standby's history.

The first check happens after the replicator's watch has started. A watch does not reconnect, so all later revisions
come from the history that was checked. The checks are repeated to store the branches that the source opens meanwhile.
"""

from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.client import Client
from trioetcd.storage.changes import Changes, Diverged
from trioetcd.storage.identity.history import Relation, compare
from trioetcd.tools.standby.ancestry import describe_divergence, different_keys, lacks_keys
from trioetcd.tools.standby.history_reader import fetch_history, read_history
from trioetcd.tools.standby.replicator import Replicator
from trioetcd.tools.standby.session import StandbySession, header_of
from trioetcd.tools.standby.snapshots import Position
from trioetcd.tools.standby.source import Runtime, Source, call

_CHECK_SECONDS: Final = 2.0


class Tracker:
    def __init__(self, session: StandbySession, source: Client, runtime: Runtime) -> None:
        self._session = session
        self._source = Source(source, runtime, session.status.source_id)
        self._runtime = runtime
        self._checked_term = 0
        self._check_due = 0.0
        self.is_proven = False

    async def replicator(self) -> Replicator:
        status, auth = self._session.status, await call(self._session.standby, m.AuthStatusRequest())
        position = Position(header_of(status).revision, status.checksum, (auth.authRevision, auth.enabled))
        return Replicator(source=self._source, write=self._write, position=position, runtime=self._runtime)

    async def _write(self, changes: Changes) -> None:
        if not self.is_proven or self._source.term != self._checked_term or trio.current_time() >= self._check_due:
            await self._check()
        if self._session.state.is_overtaken:
            changes.synced_ms = 0  # the newest writes go to another cluster
        await self._session.write(changes)

    async def _check(self) -> None:
        session, source = self._session, self._source
        fetch = read_history if self.is_proven and source.term == self._checked_term else fetch_history
        self._checked_term, self._check_due = source.term, trio.current_time() + _CHECK_SECONDS
        own, revision, theirs = session.history, header_of(session.status).revision, await fetch(source.client)
        relation = compare(own, revision, theirs)
        if relation is Relation.DIVERGED:
            raise Diverged(describe_divergence(own, revision, theirs))
        # The replicator has compared the last revision, if the source still has its events. That is enough to append
        # changes. An identity later justifies discarding data, so adopting one needs more.
        needs_keys = relation is Relation.UNKNOWN and not self.is_proven
        needs_keys = needs_keys and (bool(theirs) or await source.is_compacted(revision - 1))
        if needs_keys and await lacks_keys(source, revision, session.standby, revision):
            raise Diverged(different_keys(revision))
        self.is_proven = True
        # The first history of a session is stored even if it is unchanged, for members that were upgraded since.
        if theirs and not (
            session.has_stored_history and (own.origin, own.branches) == (theirs.origin, theirs.branches)
        ):
            await session.store_history(theirs)
