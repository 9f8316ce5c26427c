"""What a member states about itself, so that another can decide whether both may serve (`rules.py`)."""

from __future__ import annotations

from enum import Enum
from typing import Protocol

import msgspec

from trioetcd.storage.identity.claims import BLANK, Claim
from trioetcd.storage.identity.history import History
from trioetcd.storage.identity.lineage import Record
from trioetcd.storage.members import Member


class Program(Enum):
    CURRENT = "current"
    EARLIER = "earlier"
    """A release without statements. Its statement is pieced together from other routes, and has no identity."""
    ETCD = "etcd"


class Statement(msgspec.Struct, frozen=True, kw_only=True):
    """A member's identity, and its view of the cluster. This is a wire format: add fields only with defaults."""

    member_id: int = 0
    cluster_id: int
    directory_id: int = 0
    peer_urls: tuple[str, ...] = ()
    members: tuple[Member, ...] = ()
    claim: Claim = BLANK
    lineage: Record = msgspec.field(default_factory=Record)
    revision: int = 0
    """The applied revision. It may be too low, unless `is_replayed`."""
    is_replayed: bool = False
    """Whether the member has applied all that it knew to be committed when it started."""
    has_quorum: bool = False
    """Whether a ReadIndex has just succeeded. The revision then includes every acknowledged write of this side."""
    program: Program = Program.CURRENT

    @property
    def history(self) -> History:
        return self.lineage.history(term=self.claim.term, revision=self.revision)

    @property
    def label(self) -> str:
        """Names the member in messages."""
        return f"the member at {','.join(self.peer_urls) or 'an unknown address'}"

    def member_at(self, urls: tuple[str, ...]) -> Member | None:
        """Return the member that this one has registered at any of `urls`."""
        return next((one for one in self.members if not set(one.peer_urls).isdisjoint(urls)), None)


class StatementSource(Protocol):
    """Fetches other members' statements. Implemented by `peer.statements.StatementFetcher`."""

    async def fetch(self, url: str, own: Statement | None = None) -> Statement | None:
        """Return the statement of the member at a peer URL, or None if it gives none. That member judges `own`."""
        ...
