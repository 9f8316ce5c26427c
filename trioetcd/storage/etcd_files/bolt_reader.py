"""Reads a bbolt file in key order, one page at a time.

Data pages have no checksums, but a snapshot has a checksum of the entire file (see `source.py`).
"""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple, Self

from trioetcd.storage.disk.syscalls import require_unix
from trioetcd.storage.etcd_files.bolt_format import (
    BRANCH,
    BRANCH_KIND,
    BUCKET,
    BUCKET_FLAG,
    LEAF,
    LEAF_KIND,
    MAGIC,
    META,
    META_CHECKSUM,
    PAGE,
    VERSION,
    BoltDamage,
    fnv_1a,
)

_PAGE_BYTES_ALLOWED: Final = frozenset(1 << bits for bits in range(9, 17))
"""bbolt uses the page size of the machine that created the file, typically 4, 16 or 64 KiB."""
_DEPTH_MAX: Final = 32
"""Every branch has at least two children, so a deeper tree indicates corruption."""


class _Meta(NamedTuple):
    page_bytes: int
    root: int
    pages: int
    transaction: int


class BoltReader:
    """Reads a bbolt file, which must not be modified while open. Can be used as a context manager."""

    def __init__(self, path: Path) -> None:
        require_unix()
        self._path = path
        self._opened = path.open("rb", buffering=0)
        self._file = self._opened.fileno()
        try:
            self._meta = self._find_meta()
            self._buckets = {
                name: value
                for place, data in self._leaves(self._meta.root)
                for name, value, flags in self._elements(place, data)
                if flags & BUCKET_FLAG and len(value) >= BUCKET.size
            }
        except BaseException:
            self.close()
            raise

    @property
    def size_bytes(self) -> int:
        """The size of the database, excluding a snapshot's trailing SHA-256."""
        return self._meta.pages * self._meta.page_bytes

    @property
    def buckets(self) -> Sequence[bytes]:
        """The names of the buckets, in order."""
        return list(self._buckets)

    def items(self, bucket: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield a bucket's keys and values in order. A missing bucket is empty. Raises `BoltDamage`."""
        value = self._buckets.get(bucket)
        if value is None:
            return
        root, _ = BUCKET.unpack_from(value)
        leaves = self._leaves(root) if root else [(f"bucket {bucket.decode(errors='replace')}", value[BUCKET.size :])]
        for place, data in leaves:
            for key, found, _ in self._elements(place, data):
                yield key, found

    def close(self) -> None:
        self._opened.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # -- pages

    def _find_meta(self) -> _Meta:
        """Return the newest valid meta page. If the first is corrupt, try each page size to locate the second."""
        first = self._meta_at(0)
        places = _PAGE_BYTES_ALLOWED if first is None else {first.page_bytes}
        second = [meta for place in places if (meta := self._meta_at(place)) is not None and meta.page_bytes == place]
        found = [*second, first] if first is not None else second
        if not found:
            raise BoltDamage(
                self._path,
                "it is not an etcd database (no valid bbolt meta page); if it is compressed or an archive, unpack it "
                "first, into a folder that other users cannot read",
            )
        meta = max(found, key=lambda one: one.transaction)
        size_bytes = os.fstat(self._file).st_size
        if meta.page_bytes not in _PAGE_BYTES_ALLOWED or meta.pages * meta.page_bytes > size_bytes:
            raise BoltDamage(
                self._path,
                f"it should have {meta.pages} pages of {meta.page_bytes} bytes, but ends after {size_bytes} bytes: "
                "the file is truncated",
            )
        return meta

    def _meta_at(self, offset: int) -> _Meta | None:
        raw = os.pread(self._file, PAGE.size + META.size + META_CHECKSUM.size, offset)[PAGE.size :]
        if len(raw) < META.size + META_CHECKSUM.size:
            return None
        magic, version, page_bytes, _, root, _, _, pages, transaction = META.unpack_from(raw)
        (checksum,) = META_CHECKSUM.unpack_from(raw, META.size)
        if magic != MAGIC or version != VERSION or checksum != fnv_1a(raw[: META.size]):
            return None
        return _Meta(page_bytes, root, pages, transaction)

    def _leaves(self, root: int) -> Iterator[tuple[str, bytes]]:
        """Yield a label for error messages and the data of each leaf page under `root`, in order."""
        ahead = [(root, 0)]
        visited = bytearray(self._meta.pages)
        while ahead:
            number, depth = ahead.pop()
            kind, count, data = self._read(number)
            place = f"page {number}"
            if visited[number]:
                raise BoltDamage(self._path, f"{place} is referenced more than once")
            visited[number] = True
            if kind == LEAF_KIND:
                yield place, data
            elif kind == BRANCH_KIND and depth < _DEPTH_MAX and PAGE.size + count * BRANCH.size <= len(data):
                children = BRANCH.iter_unpack(data[PAGE.size : PAGE.size + count * BRANCH.size])
                ahead += [(child, depth + 1) for _, _, child in children][::-1]
            else:
                raise BoltDamage(self._path, f"{place} is not a valid branch or leaf page (kind {kind})")

    def _read(self, number: int) -> tuple[int, int, bytes]:
        """Return a page's kind, element count and data, including overflow pages."""
        page_bytes, pages = self._meta.page_bytes, self._meta.pages
        data = os.pread(self._file, page_bytes, number * page_bytes) if number < pages else b""
        if len(data) < page_bytes:
            raise BoltDamage(self._path, f"it refers to page {number}, but has only {pages} pages")
        found, kind, count, overflow = PAGE.unpack_from(data)
        if found != number or number + overflow >= pages:
            raise BoltDamage(
                self._path, f"page {number} (at byte {number * page_bytes}) has an invalid header (page ID {found})"
            )
        if overflow:
            data += os.pread(self._file, overflow * page_bytes, (number + 1) * page_bytes)
        return kind, count, data

    def _elements(self, place: str, data: bytes) -> Iterator[tuple[bytes, bytes, int]]:
        """Yield (key, value, flags) for each element of a leaf page."""
        if len(data) < PAGE.size:
            raise BoltDamage(self._path, f"{place} is too short to hold a page header")
        (_, _, count, _) = PAGE.unpack_from(data)
        start, size = PAGE.size, len(data)
        if start + count * LEAF.size > size:
            raise BoltDamage(self._path, f"{place} is too small for its {count} keys")
        headers = iter(Struct(f"<{4 * count}I").unpack_from(data, start))
        for flags, position, key_bytes, value_bytes in zip(headers, headers, headers, headers, strict=True):
            middle = start + position + key_bytes
            end = middle + value_bytes
            if end > size:
                raise BoltDamage(self._path, f"a key in {place} extends past the end of the page")
            yield data[start + position : middle], data[middle:end], flags
            start += LEAF.size
