"""Records which removed members are to be replaced (`--auto-replace`).

A member that replaces itself is removed first and added again afterward. If it is killed in between, it must be able to
continue, whereas a member that the operator removed must stay removed. So the removal names the successor in its
context, and applying it leaves a *vacancy*. The vacancy ends when a member takes one of its peer URLs, or when the
operator requests the removal of the former member.

Releases before 0.6.0 ignored the context of a removal, so their data may lack a vacancy. Vacancies are therefore
excluded from the members' hashes and never affect the result of an entry. They are stored with the index of the last
membership change, and are void if such a release has applied another change since.

All other progress is kept where every release replicates it, in the successor's ID: its upper half is a checksum of its
lower half and of the role to restore. Any other ID has such a checksum with a probability of 2**-31.
"""

from collections.abc import Iterable
from hashlib import sha256
from typing import Final, NamedTuple

import msgspec

from trioetcd.config import urls_overlap
from trioetcd.storage.engine import Reader
from trioetcd.storage.schema import META_VACANCIES
from trioetcd.storage.writes import PendingWrites

_HALF_BITS: Final = 32


def replacement_id(number: int, *, becomes_voter: bool) -> int:
    """Return the ID for a replacement that has the lower half of `number`."""
    lower = number % (1 << _HALF_BITS)
    checksum = sha256(b"%d %d" % (lower, becomes_voter)).digest()[: _HALF_BITS // 8]
    return int.from_bytes(checksum) << _HALF_BITS | lower


def replaces_voter(member_id: int) -> bool:
    """Return whether this member has replaced a voter, and so is to be promoted."""
    return member_id == replacement_id(member_id, becomes_voter=True)


def is_replacement(member_id: int) -> bool:
    """Return whether this member has replaced its former self."""
    return replaces_voter(member_id) or member_id == replacement_id(member_id, becomes_voter=False)


class Vacancy(NamedTuple):
    former_id: int
    successor_id: int
    peer_urls: tuple[str, ...]


class Vacancies:
    """The open vacancies. `Membership` owns them, and passes its `changed_at` along."""

    def __init__(self, *, engine: Reader, writes: PendingWrites, changed_at: int) -> None:
        self._writes = writes
        self._open: tuple[Vacancy, ...] = ()
        if (stored := engine.get(META_VACANCIES)) is not None:
            index, vacancies = msgspec.msgpack.decode(stored, type=tuple[int, tuple[Vacancy, ...]])
            self._open = vacancies if index == changed_at else ()

    def at(self, peer_urls: Iterable[str]) -> Vacancy | None:
        urls = set(peer_urls)
        return next((one for one in self._open if urls_overlap(urls, one.peer_urls)), None)

    def add(self, vacancy: Vacancy, *, changed_at: int) -> None:
        self._store((*self._open, vacancy), changed_at)

    def fill(self, peer_urls: Iterable[str], *, changed_at: int) -> None:
        """End the vacancies at the URLs that members now have, and keep the others valid.

        Unlike the member list, vacancies may differ between releases, so any spelling of a URL counts.
        """
        taken = set(peer_urls)
        self._store(tuple(one for one in self._open if not urls_overlap(taken, one.peer_urls)), changed_at)

    def cancel(self, former_id: int, *, changed_at: int) -> None:
        self._store(tuple(one for one in self._open if one.former_id != former_id), changed_at)

    def clear(self) -> None:
        self._store((), 0)

    def _store(self, vacancies: tuple[Vacancy, ...], changed_at: int) -> None:
        if vacancies:
            self._writes.put(META_VACANCIES, msgspec.msgpack.encode((changed_at, vacancies)))
        elif self._open:
            self._writes.delete(META_VACANCIES)
        self._open = vacancies
