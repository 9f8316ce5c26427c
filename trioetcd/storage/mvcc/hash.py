"""HashKV: a checksum of the keyspace at a revision, identical across members and compatible with etcd.

The hash is a CRC-32C of etcd's bucket name ("key"), followed by the key and value of each record up to the revision, in
revision order and in etcd's format (`etcd_records.py`).

The hash does not depend on how far a compaction has progressed. A record at or below the compact revision is included
only if a compaction at the hashed revision would keep it. As in etcd, if such a compaction would keep nothing, all
records kept by the last compaction are included.

Compacting at a revision therefore changes its hash, but members that compact at different times must still agree.
`CompactionHashes` computes the pre-compaction hash before any record is removed, and serves it until the next restart.
"""

from __future__ import annotations

import math
from collections.abc import Generator
from itertools import chain
from typing import Final, NamedTuple

import google_crc32c

from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.slicing import Slices, run_to_completion
from trioetcd.storage.mvcc.records import key_of
from trioetcd.storage.mvcc.revision import TOMBSTONE, main_of, revision_of_record
from trioetcd.storage.mvcc.versions import Versions

_BUCKET: Final = b"key"
_HASHES_KEPT: Final = 10
"""The same number as in etcd."""


class RevisionUnwritten(Exception):
    """The revision is applied, but a large deletion has not reached the engine yet. Retry once it has."""


class HashKv(NamedTuple):
    """A hash, with the revision and compact revision at which it was computed."""

    hash: int
    revision: int
    compact_revision: int


class CompactionHashes:
    """The pre-compaction hashes of recently compacted revisions."""

    def __init__(self, store: Versions) -> None:
        self._store = store
        self._hashes: dict[int, HashKv] = {}
        self._due: dict[int, int] = {}  # revision -> previous compact revision
        self._slices: Slices[HashKv] | None = None

    def schedule(self, revision: int, compacted: int) -> None:
        """Schedule hashing for a compaction at `revision`. `compacted` is the previous compact revision."""
        self._due[revision] = compacted
        _, *waiting = self._due  # the first may be in progress
        if len(waiting) > _HASHES_KEPT:
            del self._due[waiting[0]]  # the later hashes would evict it anyway

    def run_slice(self, revision_max: float = math.inf) -> bool:
        """Hash one slice, or return False if no work remains up to `revision_max`, which may then be compacted."""
        if not self._due:
            return False
        revision, compacted = next(iter(self._due.items()))
        if revision > revision_max:
            return False
        if self._store.written_revision < revision:
            return True  # a large deletion is still being written to the engine
        if self._slices is None:
            self._slices = _hash(self._store, revision, compacted, is_compacting=True)
        try:
            next(self._slices)
        except StopIteration as end:
            self._hashes[revision] = end.value
            del self._due[revision]
            self._slices = None
            if len(self._hashes) > _HASHES_KEPT:
                del self._hashes[min(self._hashes)]
        return True

    def for_revision(self, revision: int) -> Slices[HashKv]:
        """Return the hash for a HashKV request (0 or less means the latest). Raises like `hash_in_slices`."""
        while revision in self._due:
            _require_written(self._store, revision)
            self.run_slice()
            yield
        if revision > 0 and revision in self._hashes:  # a compaction at revision 0 is valid, and has a hash too
            return self._hashes[revision]
        return (yield from _hash_retained(self._store, revision, counts_last_deletion=False))


def hash_in_slices(store: Versions, revision: int = 0) -> Slices[HashKv]:
    """Compute the hash used for corruption checks between members. A revision of 0 or less means the latest.

    The result depends only on replicated state and is unaffected by writes between slices. For compatibility with older
    releases, it includes tombstones at the compact revision, which etcd omits.

    Raises `RevisionUnwritten`, FUTURE_REV or COMPACTED. Like a read, it delays later compactions for a limited time.
    """
    return _hash_retained(store, revision, counts_last_deletion=True)


def _hash_retained(store: Versions, revision: int, *, counts_last_deletion: bool) -> Slices[HashKv]:
    revision = _resolve(store, revision)
    with store.compaction.held():
        return (yield from _hash(store, revision, store.compact_revision, counts_last_deletion=counts_last_deletion))


def _resolve(store: Versions, revision: int) -> int:
    if revision <= 0:
        return store.written_revision
    store.check_revision(revision)
    _require_written(store, revision)
    return revision


def _require_written(store: Versions, revision: int) -> None:
    if store.written_revision < revision:
        raise RevisionUnwritten  # yielding until it is written would spin for as long as the disk is stalled


def _hash(
    store: Versions, revision: int, compacted: int, *, counts_last_deletion: bool = False, is_compacting: bool = False
) -> Slices[HashKv]:
    """Compute the hash at `revision`, given the compact revision `compacted`."""
    any_kept = compacted < 0 or (yield from _any_lived(store, revision))
    if store.compaction.kept_revision > compacted and not is_compacting:  # the hold expired before the scan began
        raise ApiError.of(ErrorKind.COMPACTED)
    if is_compacting and not any_kept:  # a compaction keeps the deletions at its revision
        any_kept = any(revision_of_record(record) & TOMBSTONE for record, _ in store.records(revision, revision))
    size = store.slice_size
    crc = google_crc32c.extend(0, _BUCKET)
    counted: list[tuple[bytes, bytes]] = []
    count = read_bytes = 0
    # A compaction waits for its own hash, so no record that counts can be deleted meanwhile. Other hashes may be
    # overtaken once their hold expires, and need one consistent iterator.
    for pair in store.records_in_slices(revision) if is_compacting else store.records(0, revision):
        record, raw = pair
        rev = revision_of_record(record)
        if main_of(rev) > compacted or (
            _is_kept(store, rev, raw, revision if any_kept else None, compacted)
            and (counts_last_deletion or not rev & TOMBSTONE)
        ):
            counted.append(pair)
        count += 1
        read_bytes += len(raw)
        if count >= size.keys or read_bytes >= size.size_bytes:
            crc = _extend(crc, counted)
            counted.clear()
            count = read_bytes = 0
            yield
            if store.compaction.kept_revision > (revision if any_kept else compacted) and not is_compacting:
                raise ApiError.of(ErrorKind.COMPACTED)
    return HashKv(_extend(crc, counted), revision, compacted)


def _extend(crc: int, records: list[tuple[bytes, bytes]]) -> int:
    from trioetcd.storage.mvcc.etcd_records import etcd_records  # noqa: PLC0415 # deferred to speed up startup

    extended: int = google_crc32c.extend(crc, b"".join(chain.from_iterable(etcd_records(records))))
    return extended


def _any_lived(store: Versions, revision: int) -> Generator[None, None, bool]:
    for revs in store.index.lived_slices(b"", None, revision, store.slice_size.keys):
        if revs:
            return True
        yield
    return False


def _is_kept(store: Versions, rev: int, raw: bytes, kept_at: int | None, compacted: int) -> bool:
    """Return whether the hash includes a record at or below the compact revision."""
    key = key_of(raw)
    if kept_at is not None:
        return store.index.at(key, kept_at) == rev
    return store.index.is_kept(key, rev, compacted)


def hash_kv(store: Versions, revision: int = 0) -> HashKv:
    """Run `hash_in_slices` to completion."""
    return run_to_completion(hash_in_slices(store, revision))
