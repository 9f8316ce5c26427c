"""Checks that a data directory belongs to the cluster that the settings describe.

Like etcd, a member ignores the bootstrap settings once it has data. An embedded member's directory usually starts as a
cluster of one, which would then keep serving, and granting locks, beside the cluster that its peers form.
"""

from trioetcd.config import MemberConfig, StartRefused, urls_overlap
from trioetcd.node.recovered import Recovered
from trioetcd.startup.rules.initial_cluster import initial_members
from trioetcd.storage.members import compute_cluster_id

_REMEDY = (
    "To become part of that cluster, use an empty data directory. To keep this data, restart with the original "
    "settings but without join=, and start the other members with join=. If this member had no URLs, first give it "
    "listen_peer_urls and listen_client_urls, and register the peer URL with a MemberUpdateRequest "
    "(see docs/EMBEDDING.md)"
)


def check_identity(config: MemberConfig, recovered: Recovered, *, joins: bool, has_peer_urls: bool) -> None:
    """Raise StartRefused if the member would ignore its settings, or could not be reached by its cluster."""
    others = [one for one in recovered.machine.members.members() if one.id != recovered.member_id]
    has_other_voters = any(not one.is_learner for one in others)
    if not has_peer_urls and not config.force_new_cluster and has_other_voters:
        raise StartRefused(
            f"{config.data_dir} belongs to a cluster with other members, so this member needs its peer URL: "
            "pass the original initial_cluster or listen_peer_urls"
        )
    if recovered.has_joined and config.initial_cluster_state == "existing":
        return
    if joins and has_other_voters and _was_restored_with_others(recovered):
        return  # it may have joined before the restore, which makes every member a founder
    if joins:
        raise StartRefused(f"{config.data_dir} has founded a cluster, so it cannot join another one. {_REMEDY}")
    if recovered.has_joined and not recovered.machine.members.knows(recovered.member_id):
        return  # it has not caught up yet, so it has no membership to compare
    listed = initial_members(config)
    if compute_cluster_id(one.id for one in listed) == recovered.cluster_id:
        return  # the original settings, however the membership has changed since
    names = {config.name, *(one.name for one in others)}
    urls = {url for one in others for url in one.peer_urls}
    strangers = sorted(one.name for one in listed if one.name not in names and not urls_overlap(urls, one.peer_urls))
    if 2 * len(strangers) >= len(listed):  # a minority may be members that were added or removed recently
        raise StartRefused(
            f"{config.data_dir} belongs to a different cluster than initial_cluster describes: its members do not "
            f"include {', '.join(strangers)}. {_REMEDY}"
        )


def _was_restored_with_others(recovered: Recovered) -> bool:
    """The cluster's ID derives from its founders, so it still shows this after the membership has changed."""
    is_only_founder = recovered.cluster_id == compute_cluster_id([recovered.member_id])
    return bool(recovered.machine.lineage.record.seed_index) and not is_only_founder
