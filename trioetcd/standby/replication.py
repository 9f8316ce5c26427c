"""Keeps a standby up to date, and compares its hash with the source's."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.client import Client, Compacted, EtcdError, FutureRevision, Unavailable
from trioetcd.standby.replicator import Replicator
from trioetcd.standby.session import NotStandby, StandbySession, read_status
from trioetcd.standby.source import SCAN_SECONDS, Runtime, Source, call, is_permanent
from trioetcd.storage.changes import Diverged

TAKEOVER_SECONDS: Final = 5.0
"""How long another session must be idle before a replicator takes over. This affects only progress, not safety."""
_RETRY_SECONDS: Final = 1.0
_REHASH_SECONDS: Final = 60.0
_HASH_ATTEMPTS: Final = 5


class _Inconclusive(Unavailable):
    """Compactions prevented a hash comparison. Replication can continue."""


async def follow(*, source: Client, standby: Client, hash_seconds: float, runtime: Runtime) -> None:
    """Replicate until the standby is promoted. Raises `Diverged`, `NotStandby` and permanent `EtcdError`s."""
    own_session, hash_due, was_standby = 0, trio.current_time(), False
    while True:
        try:
            status = await read_status(standby)
            was_standby = status.active or bool(status.promoted_revision)
            if status.active and status.session != own_session:
                await trio.sleep(TAKEOVER_SECONDS)
                later = await read_status(standby)
                if (later.session, later.sequence) != (status.session, status.sequence):
                    continue
            if status.active:
                await Source(source, runtime).head()  # leaves the standby to a process that can reach the source
            session = await StandbySession.claim(standby)
            own_session = session.status.session
            replicator = await session.replicator(source, runtime)
            async with replicator.running():
                runtime.log.info("following the source", revision=replicator.position.revision)
                while True:
                    await trio.sleep_until(hash_due)
                    is_verified = await _try_verify(replicator, session, runtime)
                    hash_due = trio.current_time() + (
                        hash_seconds if is_verified else min(hash_seconds, _REHASH_SECONDS)
                    )
        except NotStandby:
            if not was_standby:
                raise
            runtime.log.info("the standby has been promoted")
            return
        except Diverged as error:
            await _record(error, standby, runtime)
            raise
        except EtcdError as error:
            if is_permanent(error):
                raise
            runtime.log.warning("replication was interrupted", error=error.message)
            await trio.sleep(_RETRY_SECONDS)


async def _try_verify(replicator: Replicator, session: StandbySession, runtime: Runtime) -> bool:
    try:
        revision = await verify(replicator, session)
    except _Inconclusive as error:
        runtime.log.warning(error.message)
        return False
    runtime.log.info("the hashes of the source and the standby match", revision=revision)
    return True


async def _record(divergence: Diverged, standby: Client, runtime: Runtime) -> None:
    try:
        session = await StandbySession.claim(standby)
        await session.report(error=str(divergence))
    except (EtcdError, NotStandby) as error:
        runtime.log.warning("failed to record the error in the standby", error=str(error))


async def verify(replicator: Replicator, session: StandbySession) -> int:
    """Compare hashes while the replicator runs, and record the result. Returns the verified revision."""
    revision = await compare_hashes(replicator.source, session.standby, partial(_align, replicator))
    await session.report(verified_revision=revision)
    return revision


async def _align(replicator: Replicator) -> None:
    await replicator.catch_up()
    await replicator.sync_compaction()


async def compare_hashes(source: Source, standby: Client, align: Callable[[], Awaitable[None]]) -> int:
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
        except (Compacted, FutureRevision):
            continue
        if _scope_of(ours) != (revision, compacted):
            continue
        if ours.hash == theirs.hash:
            return revision
        if has_mismatch:
            raise Diverged(f"at revision {revision}, the source has hash {theirs.hash} and the standby has {ours.hash}")
        has_mismatch = True
        await trio.sleep(_RETRY_SECONDS)
    raise _Inconclusive(
        Code.UNAVAILABLE, "the hashes could not be compared, because the compact revisions differed in every attempt"
    )


def _scope_of(response: m.HashKVResponse) -> tuple[int, int]:
    """Return the hashed revision and the compact revision. Compacting at revision 1 or lower removes nothing."""
    assert response.header is not None
    return response.hash_revision or response.header.revision, max(response.compact_revision, 1)
