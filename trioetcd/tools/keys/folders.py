"""Presents the flat key space as folders that end with a slash, for `ls`, `du` and shell completion."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final, NamedTuple

from trioetcd.api import messages as m
from trioetcd.client import FROM_KEY, prefix_end
from trioetcd.client.operations.paging import Paging

_PAGE_KEYS_MIN: Final = 100
_PAGE_KEYS_MAX: Final = 3200


class FolderEntry(NamedTuple):
    """A key, or the prefix that all keys of a folder share."""

    name: bytes
    is_folder: bool


def entry_of(key: bytes, prefix: bytes) -> FolderEntry:
    """Return the entry under `prefix` that has `key`. A slash right after the prefix is part of the entry's name."""
    end = key.find(b"/", len(prefix) + 1)
    return FolderEntry(key, is_folder=False) if end < 0 else FolderEntry(key[: end + 1], is_folder=True)


class Listing:
    """The entries under a prefix, in key order and at one revision.

    A page that ends inside a folder is followed by one that starts after it, so each page adds at least one entry.
    """

    def __init__(
        self, call: Callable[[m.RangeRequest], Awaitable[m.RangeResponse]], prefix: bytes, *, serializable: bool = False
    ) -> None:
        self._call = call
        self._prefix = prefix
        self._request: m.RangeRequest | None = m.RangeRequest(
            prefix or FROM_KEY, prefix_end(prefix), limit=_PAGE_KEYS_MIN, keys_only=True, serializable=serializable
        )
        self._paging = Paging()
        self.revision = 0

    async def next_page(self) -> list[FolderEntry]:
        """Return further entries, or none after the last. Raises `EtcdError`."""
        entries: list[FolderEntry] = []
        while not entries and (request := self._request) is not None:
            page = await self._call(request)
            if not self.revision and page.header is not None:
                self.revision = page.header.revision
            entries = [*dict.fromkeys(entry_of(pair.key, self._prefix) for pair in page.kvs)]
            start, limit = _after(entries[-1], request.limit) if entries else (b"", request.limit)
            self._request = self._paging.after(replace(request, limit=limit, revision=self.revision), page, start)
        return entries


def _after(last: FolderEntry, limit: int) -> tuple[bytes, int]:
    """Return the next page's start and limit. Pages grow while they end with a key, because none is then skipped."""
    if last.is_folder:
        return prefix_end(last.name), _PAGE_KEYS_MIN
    return last.name + b"\0", min(2 * limit, _PAGE_KEYS_MAX)
