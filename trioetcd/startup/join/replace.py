"""Replaces a member with a new one, for `trioetcd member replace` and `--auto-replace`.

    add a learner --> wait for it to start and catch up --> promote it --> remove the old member

This order never reduces the number of voters. If the old member is down, it is removed first: a cluster rejects new
members while one is down, and the replacement may reuse its address. A learner is also removed first, because by
default a cluster has room for only one.

Progress is read from the member list, so an interrupted replacement continues when it is run again.
"""

import shlex
from collections.abc import Awaitable, Callable, Sequence

import trio

from trioetcd.api import messages as m
from trioetcd.api.go_compat.url import BadPeerUrls, normalize_peer_urls
from trioetcd.startup.join.membership import (
    OUTAGE_SECONDS_MAX,
    RETRY_SECONDS,
    Added,
    AlreadyStarted,
    ChangeRefused,
    ClusterCaller,
    Report,
    add_learner,
    is_at,
    list_members,
    promote,
    relist_members,
    remove,
)

type IsRunning = Callable[[m.Member], Awaitable[bool]]


class UnknownMember(ChangeRefused):
    """No member, or more than one, has the given name or ID."""


async def replace_member(
    cluster: ClusterCaller,
    old: str,
    peer_urls: Sequence[str],
    *,
    is_running: IsRunning,
    request_start: Callable[[Added, m.Member | None], None],
    report: Report,
) -> None:
    """Replace the member whose ID or name is `old` with a voter at `peer_urls`, or raise `ChangeRefused`.

    `request_start` is called when the new member can be started. It also gets the old member, if that still runs.
    """
    members = await list_members(cluster)
    leaving = await _find(members, old, peer_urls, is_running)
    if leaving is None and not any(is_at(one, peer_urls) for one in members):
        await trio.sleep(RETRY_SECONDS)  # a concurrent run may be between its removal and its addition
        members = await relist_members(cluster, report)
        if not any(is_at(one, peer_urls) for one in members):
            raise _not_found(members, old, peer_urls)
    new = next((one for one in members if one.name and one != leaving and is_at(one, peer_urls)), None)
    if new is not None and not new.isLearner and leaving is not None:
        # A promoted replacement looks the same as a mistyped URL, which must not shrink the cluster.
        raise ChangeRefused(
            f"{new.name} ({new.ID:x}) is already a voter at {','.join(new.peerURLs)}. Choose another URL "
            f"or, if that member is the replacement, finish with: trioetcd member remove {leaving.ID:x}"
        )
    if new is not None and not new.isLearner and not await is_running(new):
        raise UnknownMember(
            f"member {old} not found, and {new.name} at that URL does not respond. If {new.name} has lost its data, "
            f"run `{shlex.join(['trioetcd', 'member', 'replace', f'{new.ID:x}', ','.join(peer_urls)])}`"
        )
    if leaving is None:
        report(f"the old {old} is not a member, so there is nothing to remove")
    elif await remove_if_down(cluster, leaving, members, peer_urls, is_running=is_running, report=report):
        leaving = None
    elif leaving.isLearner:
        await _remove_first(cluster, leaving, peer_urls, report)
        report(f"removed {leaving.ID:x} ({leaving.name}) because it is a learner")
        leaving = None
    if new is None:
        try:
            added = await add_learner(cluster, peer_urls, report, outage_seconds=OUTAGE_SECONDS_MAX)
        except AlreadyStarted as started:  # since the first list, so a concurrent run has added it
            new = started.member
        else:
            new = added.member
            report(f"added {new.ID:x} as a learner")
            request_start(added, leaving)
            await _wait_started(cluster, new.ID, report)
        report("the new member has started")
    await promote(cluster, new.ID, report)
    report(f"{new.ID:x} is a voter")
    if leaving is not None:
        await remove(cluster, leaving.ID, report)
        report(f"removed {leaving.ID:x} ({leaving.name})")


async def remove_if_down(
    cluster: ClusterCaller,
    leaving: m.Member,
    members: Sequence[m.Member],
    peer_urls: Sequence[str],
    *,
    is_running: IsRunning,
    report: Report,
) -> bool:
    """Remove the old member and return True, unless it runs. Raises `ChangeRefused` if it runs at `peer_urls`."""
    if await is_running(leaving):
        if is_at(leaving, peer_urls):
            raise ChangeRefused(
                f"{leaving.name} ({leaving.ID:x}) is still running at {','.join(leaving.peerURLs)}: give the new "
                f"member another URL, or stop {leaving.name} first to discard its data"
            )
        return False
    reason = f"it does not respond at {','.join(leaving.clientURLs)}" if leaving.clientURLs else "it has never started"
    if [one for one in members if not one.isLearner] == [leaving]:
        raise ChangeRefused(
            f"{leaving.name} is the only voter, and {reason}: it must be running until the new member has copied its "
            "data"
        )
    await _remove_first(cluster, leaving, peer_urls, report)
    report(f"removed {leaving.ID:x} ({leaving.name}) because {reason}")
    return True


async def _remove_first(cluster: ClusterCaller, leaving: m.Member, peer_urls: Sequence[str], report: Report) -> None:
    """Check the new URLs before the removal, because the cluster checks them only when it adds the new member."""
    try:
        normalize_peer_urls(peer_urls)
    except BadPeerUrls as error:
        raise ChangeRefused(f"{error}; nothing was changed") from error
    await remove(cluster, leaving.ID, report)


async def _find(
    members: Sequence[m.Member], old: str, peer_urls: Sequence[str], is_running: IsRunning
) -> m.Member | None:
    """Return the old member, or None if there is none, as after an earlier run has removed it."""
    found = []
    for one in members:
        # A learner that runs at the new URL is the replacement, even if it has taken the old member's name.
        is_namesake = old == one.name and not (one.isLearner and is_at(one, peer_urls) and await is_running(one))
        if is_namesake or old == f"{one.ID:x}":
            found.append(one)
    if len(found) > 1:
        raise UnknownMember(f"{len(found)} members are named {old}: use an ID from `trioetcd member list`")
    return found[0] if found else None


def _not_found(members: Sequence[m.Member], old: str, peer_urls: Sequence[str]) -> UnknownMember:
    names = ", ".join(f"{one.ID:x} ({one.name or 'not started'})" for one in members)
    return UnknownMember(
        f"member {old} not found; the members are {names}. If it has already been removed, run "
        f"`trioetcd member add {shlex.quote(old)} --learner --peer-urls {shlex.quote(','.join(peer_urls))}`, and "
        "repeat this command. To add a member, use trioetcd join"
    )


async def _wait_started(cluster: ClusterCaller, member_id: int, report: Report) -> None:
    """Wait until the member publishes its name, which it does when it starts serving."""
    while True:
        names = {one.ID: one.name for one in await relist_members(cluster, report)}
        if member_id not in names:
            raise ChangeRefused(f"member {member_id:x} was removed from the cluster before it started")
        if names[member_id]:
            return
        await trio.sleep(RETRY_SECONDS)
