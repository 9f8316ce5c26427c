"""Replaces a standby's data with a snapshot of its source, and turns a former source into a standby.

    download --> LOAD, LOAD, ... --> INSTALL --> each member swaps in a new engine (`storage/resync.py`)

The standby keeps its old data, and can be promoted, until INSTALL. Data that the source never had is discarded only on
request: an automatic resync first checks that the source's history continues the standby's.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.api.standby import StandbyResponse
from trioetcd.client import Client, Unavailable
from trioetcd.client.blocks import background
from trioetcd.client.errors import Unimplemented
from trioetcd.standby.session import CHUNK_BYTES, StandbySession, header_of, read_status
from trioetcd.standby.snapshots import Version, read_ancestry, read_position, read_stream
from trioetcd.standby.source import SCAN_SECONDS, Caller, Runtime, Source, call
from trioetcd.storage.changes import Diverged

DISCARD_ADVICE: Final = (
    "Save a snapshot if you need this cluster's data, then run `trioetcd standby rejoin --discard-local-data`"
)
_PAGE_KEYS: Final = 200


class Rejoined(NamedTuple):
    revision: int
    has_resynced: bool


async def resync(session: StandbySession, source: Source, runtime: Runtime, *, may_discard: bool) -> None:
    """Install a new snapshot of the source. The caller keeps the session active."""
    async with source.temporary_snapshot() as path:
        position = await runtime.run_blocking(partial(read_position, path))
        if (await call(session.standby, m.AuthStatusRequest())).enabled and await source.is_unprotected():
            raise Unavailable(Code.UNAVAILABLE, "the source's users cannot be trusted until its CORRUPT alarm is gone")
        if not may_discard:
            await _check_ancestry(session, path, position.revision, runtime)
        runtime.log.info("sending a snapshot of the source to the standby", revision=position.revision)
        with closing(read_stream(path)) as stream:
            while data := await runtime.run_blocking(partial(_read_chunks, stream)):
                await session.load(data)
    await session.install(position, source_id=source.cluster_id)
    runtime.log.info("the standby has installed the snapshot", revision=position.revision)


def _read_chunks(stream: Iterator[bytes]) -> bytes:
    """Return enough data for several chunks, or an empty string at the end."""
    data = bytearray()
    while len(data) < 8 * CHUNK_BYTES and (piece := next(stream, b"")):
        data += piece
    return bytes(data)


async def _check_ancestry(session: StandbySession, path: Path, newest: int, runtime: Runtime) -> None:
    """Raise `Diverged` if the snapshot shows that the source was restored or replaced.

    The changes that the standby missed are compacted. But every key that the source created up to the standby's
    revision, and still has, must exist in the standby, with the same value unless it changed later.
    """
    revision = header_of(session.status).revision
    ancestry = await runtime.run_blocking(partial(read_ancestry, path, revision))
    unmatched: dict[bytes, Version] = ancestry.versions
    request = m.RangeRequest(key=b"\0", range_end=b"\0", limit=_PAGE_KEYS, revision=revision, serializable=True)
    while unmatched:
        page = await call(session.standby, request, SCAN_SECONDS)
        for kv in page.kvs:
            if unmatched.get(kv.key) in (Version.of(kv), Version(kv.create_revision)):
                del unmatched[kv.key]
        if not page.more:
            break
        request.key = page.kvs[-1].key + b"\0"
    if unmatched or ancestry.is_bumped or newest < session.status.source_revision:
        raise Diverged(f"the source was restored or replaced, so the standby may have its own data. {DISCARD_ADVICE}")


async def rejoin(*, source: Client, standby: Caller, may_discard: bool, runtime: Runtime) -> Rejoined:
    """Make a cluster a standby of `source`. Raises `Diverged` rather than discard data, unless that is allowed."""
    cluster = Source(source, runtime)
    own = await read_status(standby)
    revision = header_of(own).revision
    if (await cluster.head()).cluster_id == header_of(own).cluster_id:
        raise Diverged("--endpoints and --source-endpoints refer to the same cluster")
    if await cluster.corrupt_alarms():
        raise Diverged("the source is fenced or corrupt: --source-endpoints must be the cluster that accepts writes")
    is_behind = await cluster.is_compacted(revision)
    if difference := await _local_changes(own, standby, cluster):
        has_joined = own.active and own.source_id == cluster.cluster_id and not own.error
        if has_joined and not (may_discard and is_behind):
            return Rejoined(revision, has_resynced=False)
        if not may_discard:
            raise Diverged(f"{difference}. {DISCARD_ADVICE}")
        if not is_behind:  # watchers would miss the change, and members could not compare their hashes
            raise Diverged(
                f"{difference}. To discard its data, the source must be compacted at a revision above {revision}: run "
                "`trioetcd compaction`, or restore the source with --bump-revision and --mark-compacted"
            )
    initial = StandbyResponse(source_id=cluster.cluster_id)
    if is_behind:
        initial.error = "`standby rejoin` has not finished copying the source's data"  # cleared by INSTALL
    else:
        initial.checksum = (await read_status(source)).checksum
    session = await StandbySession.demote(standby, own, initial)
    if is_behind:
        async with background() as nursery:
            nursery.start_soon(session.keep)
            await resync(session, cluster, runtime, may_discard=True)
    return Rejoined(header_of(session.status).revision, has_resynced=is_behind)


async def _local_changes(own: StandbyResponse, standby: Caller, source: Source) -> str:
    """Describe the data that only this cluster may have. There is none if the source was promoted from its state."""
    try:
        theirs = await read_status(source.client)
    except Unimplemented:  # etcd
        theirs = StandbyResponse()
    header = header_of(own)
    if theirs.source_id != header.cluster_id or not 0 < theirs.promoted_revision <= header.revision:
        return "the source was not promoted from this cluster, so this cluster may have data that the source lacks"
    if theirs.promoted_revision < header.revision:
        return f"revisions {theirs.promoted_revision + 1} to {header.revision} exist only on this cluster"
    # A cluster that 0.3.0 promoted has no record of its auth revision at the time.
    copied = theirs.promoted_auth_revision or (await source.auth_version())[0]
    if (await call(standby, m.AuthStatusRequest())).authRevision != copied:
        return "this cluster's users or roles changed after the promotion, so it has data that the source lacks"
    return ""
