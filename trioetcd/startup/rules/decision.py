"""Decides how a member starts, from its directory, its flags and its peers' statements. These functions are pure.

The table of decisions and the safety argument are in startup/rules/DESIGN.md, under "Starting a member".

Peers that do not respond are missing from the input. If they show up later, `startup/rules/survey.py` judges them.
"""

import shlex
from collections.abc import Collection, Mapping, Sequence
from enum import Enum, auto
from typing import NamedTuple

from trioetcd.config import MemberConfig, StartRefused, how_to_rejoin, how_to_replace, urls_except, urls_overlap
from trioetcd.config.advice import Command, advise, message_of, then
from trioetcd.config.version import too_old
from trioetcd.node.identity.conflicts import Stop
from trioetcd.node.identity.own_record import chosen_peer_urls, has_moved, owner_of_flags
from trioetcd.node.identity.sides import difference, is_misplaced
from trioetcd.node.identity.statement import Program, Statement
from trioetcd.startup.rules.addresses import Occupant, Presence, who_is_at
from trioetcd.startup.rules.initial_cluster import initial_members, own_member
from trioetcd.startup.rules.joining import (
    ClusterMismatch,
    Joining,
    as_registered,
    has_same_addresses,
    lost,
    match_cluster,
    own_spellings,
    peer_urls_to_query,
    removed,
)
from trioetcd.startup.rules.marks import explain_stop
from trioetcd.startup.rules.rules import judge_start, occupied, running_majority, shows_eviction, stops_force
from trioetcd.storage.identity.claims import BLANK
from trioetcd.storage.members import Member, compute_cluster_id
from trioetcd.storage.vacancies import is_replacement

type Addresses = Mapping[str, Collection[str]]
"""Resolved addresses by host name."""


class Directory(NamedTuple):
    """What the data directory of a member that has run before contains."""

    own: Statement
    has_joined: bool = False
    is_blank: bool = False
    """Whether the log has only bootstrap entries, so that nothing is lost with it."""
    is_unused: bool = False
    """Whether the log has only the members' own bookkeeping, as after empty members have elected a leader."""
    is_forced: bool = False
    """Whether --force-new-cluster is set, and has not been used yet."""
    mark: str | None = None
    """Why this directory may not serve again (`marks.py`)."""


class Action(Enum):
    FOUND = auto()
    RESTART = auto()
    FORCE = auto()


class Replacing(NamedTuple):
    """Replace `former`, the member at this address. Without one, the cluster may be waiting for its replacement.

    `peer_urls` are this member's, as the cluster may spell them.
    """

    cluster_id: int
    members: tuple[Member, ...]
    former: Member | None
    peer_urls: tuple[str, ...]


class StartRefusal(NamedTuple):
    """`message` includes the remedy. `mark` is a reason to store, and `spends_force` disables --force-new-cluster."""

    message: str
    mark: str | None = None
    spends_force: bool = False


type Decision = Action | Joining | Replacing | StartRefusal


def urls_to_ask(config: MemberConfig, directory: Directory | None) -> list[str]:
    """Return the peer URLs whose statements `decide` needs."""
    if directory is None:
        return peer_urls_to_query(config)
    own = directory.own
    if directory.is_forced:  # the original of a copy may be running
        others = () if has_moved(config, own.members) else own.members
    else:
        others = tuple(one for one in own.members if one.id != own.member_id)
    is_lone_restore = own.is_restored_alone and not own.claim.origin  # only its flags name its cluster
    flagged = peer_urls_to_query(config) if directory.is_blank or own.claim == BLANK or is_lone_restore else []
    listed = (url for one in others for url in one.peer_urls)
    advertised = tuple(map(str, config.initial_advertise_peer_urls))
    is_own = chosen_peer_urls(config) or urls_overlap(advertised, own.peer_urls)  # the default may be another member's
    return urls_except((*listed, *flagged), advertised if is_own else ())


def is_conclusive(directory: Directory | None, peer: Statement) -> bool:
    """Return whether other statements cannot change the decision: a member with a quorum knows the whole cluster."""
    is_own_side = directory is None or difference(directory.own, peer) is None
    return peer.has_quorum and is_own_side


def needs_meeting(directory: Directory, peer: Statement) -> bool:
    """Return whether a peer's statement could refuse this start, if they meet. A healthy restart meets nobody."""
    return (directory.is_forced and peer.has_quorum) or difference(directory.own, peer) is not None


def counts_as_empty(config: MemberConfig, directory: Directory | None, peers: Sequence[Statement]) -> bool:
    """Return whether the flags decide, because there is no directory, or it is blank and the peers do not expect it."""
    if directory is None:
        return True
    if not (directory.is_blank and _is_in_flags(config)):
        return False
    own = directory.own

    def is_unexpected_by(peer: Statement) -> bool:
        is_listed = peer.cluster_id == own.cluster_id and any(one.id == own.member_id for one in peer.members)
        return is_misplaced(own, peer) or not (is_listed or directory.has_joined)

    return any(is_unexpected_by(peer) for peer in peers if _has_started(peer))


def decide(
    config: MemberConfig, directory: Directory | None, peers: Sequence[Statement], addresses: Addresses
) -> Decision:
    """`addresses` is needed only for an empty directory whose flags spell a peer URL differently than the cluster."""
    if directory is not None and not counts_as_empty(config, directory, peers):
        return _replace_unused(config, directory, peers) or _decide_with_data(config, directory, peers)
    try:
        decision = _decide_without_data(config, [one for one in peers if one.members], addresses)
    except StartRefused as refusal:
        return StartRefusal(message_of(refusal))
    cluster_id = compute_cluster_id(one.id for one in initial_members(config))
    is_founded = decision is Action.FOUND and directory is not None and directory.own.cluster_id == cluster_id
    return Action.RESTART if is_founded else decision


def _replace_unused(
    config: MemberConfig, directory: Directory, peers: Sequence[Statement]
) -> Joining | Replacing | None:
    """Give up a directory that no client has used, if a peer proves that it is an accident and it can be replaced."""
    if not (config.auto_replace and directory.is_unused and _is_in_flags(config)) or directory.is_forced:
        return None
    witnesses = [one for one in peers if (stop := judge_start(directory.own, one)) and stop.has_lost_directory]
    if not witnesses:
        return None
    occupant = who_is_at(directory.own.peer_urls, witnesses)
    if occupant.member is None or _needs_replacing(occupant):
        return _replacing(config, occupant, {})
    return Joining(cluster_id=occupant.witness.cluster_id, own=occupant.member, members=occupant.witness.members)


def _replacing(config: MemberConfig, occupant: Occupant, addresses: Addresses) -> Replacing:
    _, former, witness = occupant
    peer_urls = own_spellings(config, addresses) if former is None else former.peer_urls
    return Replacing(witness.cluster_id, witness.members, former, peer_urls)


def _decide_with_data(config: MemberConfig, directory: Directory, peers: Sequence[Statement]) -> Decision:
    own = directory.own
    if directory.is_forced:
        return _decide_force(config, own, peers)
    # A blank directory may still join a history that does not know its predecessor, but it may not help to found one.
    if directory.mark is not None and not (directory.is_blank and any(peer.claim != BLANK for peer in peers)):
        listings = [one.lists_machine_of(own) for one in peers if one.has_quorum]
        is_listed = any(listings) if listings else not shows_eviction(directory.mark)
        return StartRefusal(explain_stop(config, directory.mark, is_listed=is_listed))
    if (other := owner_of_flags(config, own.member_id, own.members)) is not None:
        name = next(one.name for one in own.members if one.id == own.member_id)
        return StartRefusal(
            advise(
                f"{config.data_dir} is the data directory of member {own.member_id:x} ({name}), but the flags are "
                f"those of member {other.id:x} ({other.name})",
                then(": ", "give it its own directory"),
                then("; ", "or, ", how_to_replace(f"{other.id:x}", other.peer_urls)),
            )
        )
    if any(peer.has_quorum and difference(own, peer) is None for peer in peers):
        return Action.RESTART  # its side serves with or without it
    for stop in filter(None, (judge_start(own, peer) for peer in peers)):
        message = explain_stop(config, stop.reason, is_listed=stop.is_listed)
        return StartRefusal(message, stop.reason if stop.is_proven else None)
    return Action.RESTART


def _decide_force(config: MemberConfig, own: Statement, peers: Sequence[Statement]) -> Decision:
    if (serving := next((peer for peer in peers if stops_force(own, peer)), None)) is not None:
        return _refuse_force(config, f"{serving.label} has a quorum", judge_start(own, serving))
    if (old := next((peer for peer in peers if peer.program is Program.EARLIER), None)) is not None:
        return _refuse_force(config, f"{old.label} runs a release that is too old to tell whether it serves", None)
    if majority := running_majority(own, peers):
        labels = " and ".join(one.label for one in majority)
        return _refuse_force(config, f"a majority of the voters is running: {labels}", None)
    return Action.FORCE


def _refuse_force(config: MemberConfig, cause: str, stop: Stop | None) -> StartRefusal:
    """A supervisor would repeat the force until the others lose their quorum for a moment, so the flag is spent."""
    mark = stop.reason if stop is not None and stop.is_proven else None
    otherwise = "Remove the flag to restart as before"
    if stop is not None:
        rejoin = how_to_rejoin(config.name, chosen_peer_urls(config), is_listed=stop.is_listed)
        otherwise = advise("To rejoin, ", rejoin)
    command = shlex.join(["rm", str(config.layout.force_note)])
    message = advise(
        "--force-new-cluster would create a second cluster, because ",
        cause,
        then(". ", otherwise),
        then(". ", "To force this member anyway, stop the other members"),
        then(", ", "run ", Command(command)),
        then(", and ", "start it again"),
        then(
            ". ",
            "To force a copy for a test, run that command and give it new --listen-peer-urls and "
            "--initial-advertise-peer-urls",
        ),
    )
    return StartRefusal(message, mark, spends_force=True)


def _decide_without_data(config: MemberConfig, peers: Sequence[Statement], addresses: Addresses) -> Decision:
    """Raises `StartRefused`."""
    if (old := next((peer for peer in peers if peer.program is Program.EARLIER), None)) is not None:
        raise StartRefused(too_old(old.label, "0.5.0 or earlier"))
    configured = initial_members(config)
    own = own_member(config, configured)
    kin = [peer for peer in peers if _is_own_cluster(peer, own, configured)]
    is_new = config.initial_cluster_state == "new"
    for peer in kin if is_new else peers:
        if peer.program is Program.ETCD:
            raise StartRefused(
                f"{peer.peer_urls[0]} is a member of an etcd cluster, which trioetcd cannot join: create a new cluster "
                "instead"
            )
    if config.auto_replace and (replacing := _find_former_self(config, configured, peers, addresses)) is not None:
        return replacing
    if not is_new:
        return _find_cluster(config, peers, addresses)
    if kin:
        joining = _take_place(config, own, kin)
        return Action.FOUND if joining.own.id == own.id else joining
    cluster_id = compute_cluster_id(one.id for one in configured)
    for peer in peers:
        if peer.has_quorum and peer.cluster_id != cluster_id:
            raise StartRefused(
                advise(occupied(peer), then(". ", "To create a new cluster instead, stop that member first"))
            )
    return Action.FOUND


def _find_former_self(
    config: MemberConfig, configured: Sequence[Member], peers: Sequence[Statement], addresses: Addresses
) -> Replacing | None:
    """If this member's name is stale, it may select another member, but the peers' call back there then fails."""
    registered = [one for peer in peers for one in peer.members]
    configured = [as_registered(one, registered, addresses) for one in configured]
    own = own_member(config, configured)
    if not (kin := [peer for peer in peers if _is_own_cluster(peer, own, configured)]):
        return None
    occupant = who_is_at(own.peer_urls, [one for one in kin if one.has_quorum] or kin)
    return _replacing(config, occupant, addresses) if _needs_replacing(occupant) else None


def _needs_replacing(occupant: Occupant) -> bool:
    """A replacement may have acknowledged entries before it was recorded, from a directory that is lost too."""
    return occupant.member is None or occupant.presence is Presence.HAS_RUN or is_replacement(occupant.member.id)


def _find_cluster(config: MemberConfig, peers: Sequence[Statement], addresses: Addresses) -> Joining:
    """Join the first cluster in which a member list matches the flags. A lagging peer may not know this member yet."""
    refusal = StartRefused(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs "
        f"({', '.join(peer_urls_to_query(config)) or 'no other members listed'}); check that --initial-cluster lists a "
        "running member"
    )
    for peer in peers:
        try:
            own = match_cluster(config, cluster_id=peer.cluster_id, members=peer.members, addresses=addresses).own
        except ClusterMismatch as mismatch:
            refusal = mismatch
        else:
            return _take_place(config, own, [one for one in peers if one.cluster_id == peer.cluster_id])
    raise refusal


def _take_place(config: MemberConfig, own: Member, peers: Sequence[Statement]) -> Joining:
    """Start as the member at the address of `own`, or raise `StartRefused` unless that one has never run."""
    presence, member, witness = who_is_at(own.peer_urls, peers)
    if member is None:
        raise removed(config, own, witness.members)
    if presence is Presence.HAS_RUN:
        raise lost(config, member)
    return Joining(cluster_id=witness.cluster_id, own=member, members=witness.members)


def _is_in_flags(config: MemberConfig) -> bool:
    return any(one.name == config.own_initial_name for one in config.initial_members)


def _has_started(peer: Statement) -> bool:
    """A peer that is still starting may not have applied the initial membership."""
    return any(one.client_urls for one in peer.members)


def _is_own_cluster(peer: Statement, own: Member, configured: Sequence[Member]) -> bool:
    has_same_id = peer.cluster_id == compute_cluster_id(one.id for one in configured)
    return _has_started(peer) and (has_same_id or has_same_addresses(own, configured, peer.members))
