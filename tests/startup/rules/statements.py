"""A bounded model of the statements that members at the addresses a, b, c and d can make.

`SIDES` has the histories that mistakes can produce from one cluster, and a few others. Each member of each side may
have a quorum or not, and may have written since its side began or not.
"""

from itertools import product
from typing import NamedTuple

from trioetcd.node.identity.statement import Statement, is_founder
from trioetcd.storage.identity.claims import claim_of
from trioetcd.storage.identity.history import Branch, Cause
from trioetcd.storage.identity.lineage import Lineage
from trioetcd.storage.members import Member, compute_cluster_id, compute_member_id

SHARED_REVISION = 5
FIRST_BRANCH = Branch(1, Cause.ELECTION, 1, SHARED_REVISION, term=2, index=4)


def urls(address):
    return (f"http://{address}:2380",)


def member_id(address, token=""):
    """The address d is never among the founders."""
    return compute_member_id(urls(address), token, 1 if address == "d" else None)


class Side(NamedTuple):
    """`members`, `running` and `evicted` are addresses. `disks` names the directories, by default after the origin."""

    origin: int
    members: str = "abc"
    running: str = "abc"
    founders: str = ""
    token: str = ""
    begins_with: Cause | None = None
    """How the side parted from the original's first branch, or None if it has no data of the original."""
    branch: int = 0
    disks: int = 0
    evicted: str = ""
    wrong_disk: bool = False
    runs_at: str = ""
    """The address in the flags, if it is not the registered one."""

    def statement(self, address, *, has_quorum=False, has_write=False, is_replayed=True):
        start = 1 if self.begins_with is None else SHARED_REVISION
        own_id, disks = member_id(address, self.token), self.disks or self.origin or 99
        recorded = self.running + self.evicted if self.origin else ""
        lineage = Lineage(
            origin=self.origin,
            branches=self._branches(start),
            seed=7 if self.begins_with is Cause.RESTORE else 0,
            seed_revision=start if self.begins_with is Cause.RESTORE else 0,
            evicted=tuple(member_id(one) for one in self.evicted),
            directories={member_id(one, self.token): 1000 * disks + ord(one) for one in recorded},
            former_urls=tuple(urls(one)[0] for one in self.evicted),
        )
        return Statement(
            member_id=own_id,
            cluster_id=compute_cluster_id(member_id(one, self.token) for one in self.founders or self.members),
            directory_id=1 if self.wrong_disk else 1000 * disks + ord(address),
            peer_urls=urls(address),
            advertised_urls=urls(self.runs_at or address),
            flagged_urls=tuple(urls(one)[0] for one in "abc" if one != (self.runs_at or address)),
            members=tuple(
                Member(member_id(one, self.token), one, urls(one), ("client",) * (one in recorded))
                for one in self.members
            ),
            claim=claim_of(lineage, term=3 if self.origin else 1, applied=20),
            lineage=lineage,
            revision=start + has_write,
            is_replayed=is_replayed,
            has_quorum=has_quorum,
            is_founder=is_founder(own_id, urls(address), self.token),
        )

    def _branches(self, start):
        inherited = () if self.begins_with is None else (FIRST_BRANCH,)
        if self.begins_with in (Cause.RESTORE, Cause.FORCE):
            inherited += (Branch(0, self.begins_with, start, start),)
        own = Branch(self.branch or 100 + self.origin, Cause.ELECTION, start, None, term=3, index=10)
        return (*inherited, own) if self.origin else inherited

    def statements(self):
        for address in self.running[0] + self.running[1:][-1:]:  # the members between those two add nothing
            if not self.origin:
                yield self.statement(address)
                continue
            for has_quorum, has_write in product((False, True), repeat=2):
                yield self.statement(address, has_quorum=has_quorum, has_write=has_write)
            yield self.statement(address, is_replayed=False)


SIDES = {
    "original": Side(10, begins_with=Cause.ELECTION),
    "rolled back": Side(10, begins_with=Cause.ELECTION, branch=2),
    "wrong disk": Side(10, begins_with=Cause.ELECTION, wrong_disk=True),
    "empty": Side(0),
    "empty pair": Side(20, running="ab"),
    "created again": Side(21),
    "grown": Side(22, founders="a"),
    "alone at a": Side(23, members="a", running="a"),
    "alone at c": Side(24, members="c", running="c"),
    "other token": Side(26, token="other"),
    "other token, without a": Side(25, running="bc", token="other"),
    "restored, unelected": Side(0, begins_with=Cause.RESTORE, disks=30),
    "restored": Side(30, begins_with=Cause.RESTORE),
    "restored pair": Side(5, running="ab", begins_with=Cause.RESTORE),
    "restored with a token": Side(31, token="restored", begins_with=Cause.RESTORE),
    "restored alone at c": Side(32, members="c", running="c", begins_with=Cause.RESTORE),
    "restored alone at a": Side(7, members="a", running="a", begins_with=Cause.RESTORE),
    "restored without flags": Side(33, members="e", running="e", begins_with=Cause.RESTORE, runs_at="c"),
    "restored without flags, unelected": Side(0, "e", "e", begins_with=Cause.RESTORE, disks=33, runs_at="c"),
    "forced at a": Side(40, "a", "a", founders="abc", begins_with=Cause.FORCE, disks=10, evicted="bc"),
    "forced at c": Side(6, "c", "c", founders="abc", begins_with=Cause.FORCE, disks=10, evicted="ab"),
    "forced and grown": Side(41, "ad", "ad", founders="abc", begins_with=Cause.FORCE, disks=10, evicted="bc"),
}
