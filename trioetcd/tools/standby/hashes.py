"""Compares a standby's data with its source's."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.client import Compacted, FutureRevision, Unavailable
from trioetcd.storage.changes import Diverged
from trioetcd.storage.standby.states import Event
from trioetcd.tools.standby.replicator import Replicator
from trioetcd.tools.standby.session import StandbySession, read_status
from trioetcd.tools.standby.source import SCAN_SECONDS, Source, UnaryCaller, call

_RETRY_SECONDS: Final = 1.0
_HASH_ATTEMPTS: Final = 5


class Inconclusive(Unavailable):
    """Compactions prevented a hash comparison. Replication can continue."""


async def verify(replicator: Replicator, session: StandbySession) -> int:
    """Compare hashes while the replicator runs, and record the result. Returns the verified revision."""
    revision = await compare_hashes(replicator.source, session.standby, partial(_align, replicator))
    await session.record(Event.MATCH, verified_revision=revision)
    return revision


async def _align(replicator: Replicator) -> None:
    await replicator.catch_up()
    await replicator.sync_compaction()


async def compare_hashes(source: Source, standby: UnaryCaller, align: Callable[[], Awaitable[None]]) -> int:
    """Compare HashKV at the source's current revision and return that revision. Raises `Diverged` on a mismatch.

    Hashes depend on the compact revision, so a concurrent compaction makes an attempt inconclusive. etcd's hash can
    also include records that an unfinished compaction is about to remove, so a mismatch must occur twice.
    """
    has_mismatch = False
    for _ in range(_HASH_ATTEMPTS):
        await source.head()
        theirs = await source.call(m.HashKVRequest(), SCAN_SECONDS)
        revision, compacted = _scope_of(theirs)
        await align()
        await read_status(standby)  # HashKV reads the member's local state
        try:
            # Naming the compact revision would return the hash from before the compaction.
            ours = await call(standby, m.HashKVRequest(revision if revision > compacted else 0), SCAN_SECONDS)
        except Compacted, FutureRevision:
            continue
        if _scope_of(ours) != (revision, compacted):
            continue
        if ours.hash == theirs.hash:
            return revision
        if has_mismatch:
            raise Diverged(f"at revision {revision}, the source has hash {theirs.hash} and the standby has {ours.hash}")
        has_mismatch = True
        await trio.sleep(_RETRY_SECONDS)
    raise Inconclusive(
        Code.UNAVAILABLE, "the hashes could not be compared, because the compact revisions differed in every attempt"
    )


def _scope_of(response: m.HashKVResponse) -> tuple[int, int]:
    """Return the hashed revision and the compact revision. Compacting at revision 1 or lower removes nothing."""
    assert response.header is not None
    return response.hash_revision or response.header.revision, max(response.compact_revision, 1)
