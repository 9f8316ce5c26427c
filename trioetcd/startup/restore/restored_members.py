"""Chooses the members of the cluster that `trioetcd restore` creates. These functions are pure.

Every host must reach the same list. `--initial-cluster` alone cannot give it: a restart ignores that flag, so it is out
of date after any change of the members, and a member that has joined may not have it. The first of these decides:

1. The list that was passed to `trioetcd restore`.
2. The members in the former data, if they include this one. A cluster of one does not count, because a force, a lost
   disk and a mistaken restore all leave one behind.
3. The members in the snapshot, if they include this one and a majority of those in its flags. Otherwise the snapshot is
   of another cluster.
4. The member's flags.

Hosts that disagree nevertheless create different clusters, which the identity rules keep from serving side by side.
"""

from collections.abc import Collection, Sequence
from dataclasses import replace

from trioetcd.config import InitialMember, MemberConfig, StartRefused, urls_overlap
from trioetcd.config.flags import FLAGS
from trioetcd.node.identity.own_record import chosen_peer_urls
from trioetcd.node.identity.statement import is_founder
from trioetcd.startup.restore.former_data import FormerData
from trioetcd.startup.restore.restore import Identity, new_identity
from trioetcd.startup.rules.initial_cluster import initial_members
from trioetcd.storage.members import Member, compute_member_id

_REMEDY = "repeat `trioetcd restore` for every member, with an --initial-cluster that lists them all"


def choose_identity(
    config: MemberConfig, given: tuple[InitialMember, ...], former: FormerData, saved: Sequence[Member]
) -> Identity:
    """`saved` are the snapshot's members. Raises `StartRefused` if nothing says who the members are."""
    return _choose(config, given, former, saved)._replace(floor=former.floor)


def _choose(
    config: MemberConfig, given: tuple[InitialMember, ...], former: FormerData, saved: Sequence[Member]
) -> Identity:
    own_urls = _own_urls(config, former)
    if given:
        members = initial_members(replace(config, initial_cluster=given))
        own = _at(own_urls, members) or next((one for one in members if one.name == config.name), None)
        if own is None:
            raise StartRefused(f"its --initial-cluster lacks this member, {config.name}={own_urls[0]}; {_REMEDY}")
        return new_identity(own, members)
    flagged = initial_members(config)
    current, earlier = _started(former.members), _started(saved)
    is_of_this_cluster = 2 * sum(_at(one.peer_urls, earlier) is not None for one in flagged) > len(flagged)
    if len(current) > 1 and (own := _at(own_urls, current)) is not None:
        return _renewed(own, current, config.initial_cluster_token)
    if (is_of_this_cluster or not config.initial_cluster) and (own := _at(own_urls, earlier)) is not None:
        return _renewed(own, earlier, config.initial_cluster_token)
    if not config.initial_cluster:
        if _has_unnamed_peers(config, saved):
            raise StartRefused(f"nothing lists the peer URLs of the other members; {_REMEDY}")
        own = Member(compute_member_id(own_urls, config.initial_cluster_token), config.name, own_urls)
        return new_identity(own, [own])
    if (own := next((one for one in flagged if one.name == config.name), None)) is None:
        raise StartRefused(f"the member's --initial-cluster lacks its name, {config.name}; {_REMEDY}")
    return new_identity(own, flagged)


def _own_urls(config: MemberConfig, former: FormerData) -> tuple[str, ...]:
    """A restart needs no peer URL in its flags."""
    flagged = (*chosen_peer_urls(config), *map(str, dict(config.initial_cluster).get(config.name, ())))
    own = former.own or next((one for one in former.members if one.name == config.name), None)
    return flagged or (tuple(map(str, config.initial_advertise_peer_urls)) if own is None else own.peer_urls)


def _has_unnamed_peers(config: MemberConfig, saved: Sequence[Member]) -> bool:
    """Snapshots of 2.0.0 and earlier have only the members' client URLs."""
    if config.discovery is not None or config.initial_cluster_state == "existing":
        return not config.force_new_cluster
    own = next((one for one in saved if one.name == config.name and not one.peer_urls), None)
    is_listed = own is not None and urls_overlap(own.client_urls, [*map(str, config.advertise_client_urls)])
    return is_listed and len(saved) > 1 and not config.force_new_cluster


def _started(members: Sequence[Member]) -> list[Member]:
    return [one for one in members if one.name]


def _at(urls: Collection[str], members: Sequence[Member]) -> Member | None:
    return next((one for one in members if urls_overlap(one.peer_urls, urls)), None)


def _renewed(own: Member, members: Sequence[Member], token: str) -> Identity:
    """Derive new IDs from the peer URLs. Only founders are known to share a token, so others use the default."""
    if not all(is_founder(one.id, one.peer_urls, token) for one in members):
        token = FLAGS["initial-cluster-token"].default
    new = {one: one._replace(id=compute_member_id(one.peer_urls, token), client_urls=()) for one in members}
    return new_identity(new[own], new.values())
