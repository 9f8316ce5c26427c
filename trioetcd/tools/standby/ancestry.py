"""Decides whether a source has everything that a cluster holds, so that the cluster may follow it or be replaced by it.

There are two proofs. The source's history continues the cluster's (`storage/identity/history.py`). Or, where the
histories cannot be compared, as with etcd, the source has the same version of every key. Anything else needs the
operator's confirmation.
"""

from typing import Final

from trioetcd.api import messages as m
from trioetcd.api.standby import StandbyResponse
from trioetcd.client.errors import Unimplemented
from trioetcd.storage.changes import Diverged
from trioetcd.storage.identity.history import History, Relation, compare, decode_history, shared_revision
from trioetcd.tools.standby.session import header_of, read_status
from trioetcd.tools.standby.source import SCAN_SECONDS, Source, UnaryCaller, call

_PAGE_KEYS: Final = 200


class Unproven(Diverged):
    """The source may or may not have the cluster's data."""

    def __init__(self, *, suggests_trust: bool = True) -> None:
        advice = ". If you are sure that it was not wiped or restored, pass --trust-source to `trioetcd standby follow`"
        super().__init__(
            "the source has compacted the changes that this cluster lacks, and nothing proves that it has the same "
            f"history{advice if suggests_trust else ''}"
        )


async def read_any_status(cluster: UnaryCaller) -> StandbyResponse:
    """Like `read_status`, but etcd has an empty status."""
    try:
        return await read_status(cluster)
    except Unimplemented:
        return StandbyResponse()


def history_of_data(status: StandbyResponse) -> History:
    """Return the history that a cluster's keys belong to. A standby's own history describes only its log."""
    return decode_history(status.source_history if status.active else status.history)


def describe_divergence(own: History, revision: int, theirs: History) -> str:
    shared = shared_revision(own, revision, theirs)
    only_here = f"revisions {shared + 1} to {revision} exist" if shared else "the data may exist"
    return f"the source was restored or replaced, or it was rolled back, so {only_here} only on this cluster"


async def lacks_keys(source: Source, source_revision: int, cluster: UnaryCaller, revision: int) -> bool:
    """Return whether a key of the cluster at `revision` is missing or different in the source at `source_revision`."""
    ours = m.RangeRequest(key=b"\0", range_end=b"\0", limit=_PAGE_KEYS, revision=revision, serializable=True)
    while True:
        page = await call(cluster, ours, SCAN_SECONDS)
        unmatched = {kv.key: kv for kv in page.kvs}
        while unmatched:
            theirs = m.RangeRequest(min(unmatched), max(unmatched) + b"\0", limit=_PAGE_KEYS, revision=source_revision)
            found = (await source.call(theirs, SCAN_SECONDS)).kvs
            if not found or found[0] != unmatched[theirs.key]:
                return True
            for kv in found:
                if unmatched.get(kv.key) == kv:
                    del unmatched[kv.key]
        if not page.more:
            return False
        ours.key = page.kvs[-1].key + b"\0"


async def local_changes(
    own: StandbyResponse, cluster: UnaryCaller, source: Source, *, trusts: bool = False
) -> Diverged | None:
    """Return an error that describes the data that only this cluster may have, if there is any.

    With `trusts`, the operator vouches for a source whose history cannot be compared.
    """
    theirs = await read_any_status(source.client)
    head, revision, history = await source.head(), header_of(own).revision, history_of_data(own)
    relation = compare(history, revision, decode_history(theirs.history))
    is_new = not own.active or own.source_id not in (0, head.cluster_id)
    parent_id = own.source_id if own.active else header_of(own).cluster_id
    promoted_at = theirs.promoted_revision if is_new and theirs.source_id == parent_id else 0
    if 0 < promoted_at < revision:
        return Diverged(f"revisions {promoted_at + 1} to {revision} exist only on this cluster")
    if not own.active and promoted_at != revision:
        return Diverged(
            "the source was not promoted from this cluster, so this cluster may have data that the source lacks"
        )
    if is_new and not promoted_at and relation is not Relation.CONTINUES:
        return Diverged(
            "the source was not promoted from this standby's source, so the standby may have data that it lacks"
        )
    if relation is Relation.DIVERGED:
        return Diverged(describe_divergence(history, revision, decode_history(theirs.history)))
    # Users and roles have no history. A cluster that 0.3.0 promoted has no record of its auth revision at the time.
    copied = (promoted_at and theirs.promoted_auth_revision) or (await source.auth_version())[0]
    if (await call(cluster, m.AuthStatusRequest())).authRevision > copied:
        return Diverged(
            "this cluster's users or roles changed after it parted from the source, so the source lacks them"
        )
    if relation is Relation.UNKNOWN and not trusts:
        if await source.is_compacted(revision):
            if await lacks_keys(source, head.revision, cluster, revision):
                return Unproven(suggests_trust=own.active)
        elif revision > head.revision or await lacks_keys(source, revision, cluster, revision):
            return Diverged(different_keys(revision))
    return None


def different_keys(revision: int) -> str:
    return f"the source was restored or replaced: it lacks keys that this cluster has at revision {revision}"
