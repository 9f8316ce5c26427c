"""A standby's record of its source's members.

A forced promotion needs it when no member is left to list the others. It also tells the alarm of a removed member from
a fence. The record starts with the members in the snapshot, and the replicator keeps it current.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Final

from trioetcd.api import messages as m
from trioetcd.api.standby import Roster
from trioetcd.client import EtcdError
from trioetcd.tools.standby.source import Source, call

_REMOVED_MAX: Final = 1000
_IDENTIFY_SECONDS: Final = 2.0


async def read_roster(source: Source, known: Roster | None = None, endpoints: Sequence[str] = ()) -> Roster:
    """List the source's members, and add those that have left since `known` to the removed ones.

    An endpoint that no member advertises, as behind NAT, is added to the URLs of the member that responds there.
    """
    known, listed = known or Roster(), (await source.call(m.MemberListRequest(linearizable=True))).members
    members = {one.ID: m.Member(one.ID, one.name, [], list(one.clientURLs), one.isLearner) for one in listed}
    owners = {url: one.ID for one in known.members if one.ID in members for url in one.clientURLs}
    advertised = {url for one in listed for url in one.clientURLs}
    for url in sorted(set(endpoints) - advertised):
        if (member := members.get(owners.get(url) or await _identify(source, url))) is not None:
            member.clientURLs.append(url)
    removed = [m.Member(one.ID) for one in (*known.removed, *known.members) if one.ID not in members]
    return Roster([members[one] for one in sorted(members)], removed[-_REMOVED_MAX:])


async def _identify(source: Source, url: str) -> int:
    """Return the ID of the source's member at this endpoint, or 0 if there is none now."""
    try:
        header: m.ResponseHeader = (await call(source.client.at(url), m.MemberListRequest(), _IDENTIFY_SECONDS)).header
    except EtcdError:  # the next poll tries again
        return 0
    return header.member_id if header.cluster_id == source.cluster_id else 0


def maybe_running(
    members: Sequence[m.Member], roster: Roster, *, refused: Collection[str], reached: Collection[str]
) -> list[m.Member]:
    """Return the members that are not known to be down. A URL that several members share proves nothing."""
    recorded = {one.ID: one.clientURLs for one in roster.members}
    urls = {one.ID: {*one.clientURLs, *recorded.get(one.ID, ())} for one in members}
    owners = Counter(url for own in urls.values() for url in own)

    def is_down(member: m.Member) -> bool:
        own = {url for url in urls[member.ID] if owners[url] == 1}
        return own.isdisjoint(reached) and not own.isdisjoint(refused)

    return [one for one in members if not is_down(one)]
