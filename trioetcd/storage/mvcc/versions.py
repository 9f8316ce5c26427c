"""Keys, their versions, and the revision: what the store does to them and what it can look up.

A request changes keys by `put` and `delete_range`; `commit` makes those changes one revision (or none, if nothing
changed). Reads between them see the changes made so far. Nothing here waits or writes: the bytes gather in
`PendingWrites`, the changes in a list for the watchers, and `StateMachine.apply` writes and publishes them.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple
from zlib import crc32

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.storage.engine import Engine, View
from trioetcd.storage.engine.protocol import LargeBatch
from trioetcd.storage.leases import Leases
from trioetcd.storage.mvcc.compaction import Compaction
from trioetcd.storage.mvcc.counts import OpCounts
from trioetcd.storage.mvcc.deletion import IndexInDeletion, PendingDeletion
from trioetcd.storage.mvcc.encodings import ENCODERS, EncodedKv
from trioetcd.storage.mvcc.index import FROM_KEY
from trioetcd.storage.mvcc.recent import Recent
from trioetcd.storage.mvcc.records import (
    HEAD_BYTES,
    decode_record,
    decode_without_value,
    encode_record,
    encode_tombstone,
    pack_first_head,
    pack_head,
    read_head,
)
from trioetcd.storage.mvcc.revision import (
    MAIN_SHIFT,
    NO_REVISION,
    first_record_of,
    main_of,
    pack_record_key,
    record_key,
    revision,
    sub_of,
)
from trioetcd.storage.mvcc.scan import Scanned
from trioetcd.storage.mvcc.shards import SHARDS
from trioetcd.storage.mvcc.slices import SliceSize
from trioetcd.storage.mvcc.untracked import SortedKeys
from trioetcd.storage.requests import LogRequest, PlainPut
from trioetcd.storage.schema import REVISION_PREFIX
from trioetcd.storage.writes import PendingWrites

_PENDING_COST: Final = 32
"""The part of a slice that is rather deleted at once: every look at a key goes through all pending deletions."""


class Change(NamedTuple):
    """One change of one key. `previous` is what the key had before the request that changed it, if it lived then."""

    kv: m.KeyValue
    previous: m.KeyValue | None


class RecordView:
    """Records as they are now, whatever is compacted later. To be closed, or forgotten."""

    def __init__(self, view: View, pending: Mapping[bytes, bytes | None], slice_size: SliceSize) -> None:
        self.slice_size = slice_size
        self._view = view
        self._pending = dict(pending)  # the entry that is being applied; mostly there is none

    def record(self, rev: int) -> bytes:
        """The record of a revision of the index."""
        key = record_key(rev)
        raw = self._view.get(key) or self._pending.get(key)
        if raw is None:
            raise _missing(rev)
        return raw

    def close(self) -> None:
        """Close the view of the engine."""
        self._view.close()


class Versions:
    """The versions of all keys.

    Revisions in this interface are main revisions. `compact_revision` is -1 before the first compaction, as etcd's
    is: that decides which odd revisions (0, negative ones) are refused as compacted.
    """

    def __init__(
        self,
        *,
        engine: Engine,
        writes: PendingWrites,
        leases: Leases,
        counts: OpCounts,
        slice_size: SliceSize,
        scanned: Scanned,
    ) -> None:
        self.slice_size = slice_size
        self._engine = engine
        self._writes = writes
        self._leases = leases
        self.counts = counts
        self.compaction = Compaction(engine=engine, writes=writes, counts=counts)
        self._sub = 0  # changes since the last commit: they belong to revision + 1
        self.changes: list[Change] = []  # for `take_changes`
        self._got_rev = NO_REVISION  # by `get`, the last time: a guard asks, and then its put
        self._got: m.KeyValue | None = None
        self._recent = Recent(self._read)
        self.load_encoded: Sequence[Callable[[int], EncodedKv]] = tuple(
            Recent(self._encoded_reader(encode)).load for encode in ENCODERS
        )
        """Readers by `Encoding`: as `load`, but they return the version as it is sent."""
        self.is_watched = True
        """True if changes are kept for watchers. To keep them takes 0.7 of the 4 us of a put."""
        self.index = scanned.keys
        self._large_bytes = slice_size.size_bytes // slice_size.records
        self.has_large_values = scanned.largest_bytes > self._large_bytes
        """True if any value was ever so large that those of a slice must be weighed, and not counted alone."""
        self._in_deletion: IndexInDeletion | None = None
        self.unwritten_from: int | None = None
        """The first revision that the engine does not have yet, while a large deletion is written behind."""
        self.late_revisions: list[int] | None = None
        """Takes the revisions of the keys that the next request deletes and returns: very many, looked up later."""
        self.deletions_left = math.inf
        """How many keys may be deleted in this step; the work of larger deletions is left to `finish_deletions`."""
        self.revision = max(scanned.revision, self.compaction.revision)
        """The newest committed revision."""
        self.compaction.resume(self.index)

    # -- where it stands

    @property
    def written_revision(self) -> int:
        """The revision up to which the engine has all records."""
        return self.revision if self.unwritten_from is None else self.unwritten_from - 1

    @property
    def read_revision(self) -> int:
        """The revision that a read sees now: the request's own once it has changed something."""
        return self.revision + 1 if self._sub else self.revision

    @property
    def compact_revision(self) -> int:
        """The revision up to which history is compacted; -1 if never. Reads at it are answered, before it refused."""
        return self.compaction.revision

    # -- writes

    def put(self, key: bytes, value: bytes, lease: int, previous: m.KeyValue | None) -> None:
        """Give a key a value; `previous` is what `get` says it has now, and the lease must be there."""
        main = self.revision + 1
        if previous is None:
            create, version = main, 1
            if self._in_deletion is not None:
                self._leases.detach(key)  # its deletion may be pending
        else:
            create, version = previous.create_revision, previous.version + 1
            if previous.lease:
                self._leases.detach(key)
        if lease:
            self._leases.attach(lease, key)
        rev = main << MAIN_SHIFT | self._sub << 1
        self._sub += 1
        self.index.add(key, rev)
        record = encode_record(create, main, version, lease, key, value)
        self._writes.values[record_key(rev)] = record
        counts = self.counts
        counts.puts += 1
        counts.put_bytes += len(key) + len(value)
        if len(value) > self._large_bytes:
            self.has_large_values = True
        self._recent.keep(rev, record)
        if previous is not None:  # a key that is written again and again is mostly read in between
            self._got_rev, self._got = rev, m.KeyValue(key, create, main, version, value, lease)
        if self.is_watched:
            self.changes.append(Change(m.KeyValue(key, create, main, version, value, lease), previous))

    def put_plain(self, requests: Iterable[LogRequest]) -> range:
        """Make the plain puts that `requests` begin with. Each is a revision; these are returned.

        It does what `put` and `commit` do, for a whole entry in one loop, which takes a third of the instructions.
        """
        first = main = self.revision + 1
        if self._in_deletion is not None:
            return range(first, first)
        newest, writes, recent = self.index.newest_shards, self._writes.values, self._recent.younger
        created: list[bytes] = []
        records_bytes = 0
        for put in requests:
            if type(put) is not PlainPut:
                break
            key, rev = put.key, main << MAIN_SHIFT
            if newest[crc32(key) % SHARDS].setdefault(key, rev) is not rev and (before := self.index.replace(key, rev)):
                record = self._overwrite(put, main, self.record(before))
            else:
                created.append(key)
                record = pack_first_head(main, main, 1, len(key)) + key + put.value
                if self.is_watched:
                    self.changes.append(Change(m.KeyValue(key, main, main, 1, put.value), None))
            writes[pack_record_key(REVISION_PREFIX, main, 0)] = recent[rev] = record
            size_bytes = len(record)
            records_bytes += size_bytes
            if size_bytes > self._large_bytes:
                self.has_large_values = True
            main += 1
        if created:
            self.index.list_as_live(created)
        count, self.revision = main - first, main - 1
        self._recent.note_kept(count, records_bytes)
        self.counts.puts += count
        self.counts.put_bytes += records_bytes - count * HEAD_BYTES
        return range(first, main)

    def _overwrite(self, put: PlainPut, main: int, previous: bytes) -> bytes:
        """Return the record that follows `previous`, and do what else an overwritten key needs."""
        key = put.key
        create, _, version, lease, key_bytes = read_head(previous)
        if lease:
            self._leases.detach(key)
        record = pack_head(create, main, version + 1, 0, key_bytes) + key + put.value
        if self.is_watched:
            self.changes.append(Change(m.KeyValue(key, create, main, version + 1, put.value), decode_record(previous)))
        return record

    def delete_range(self, key: bytes, range_end: bytes) -> int:
        """Delete the keys of a range; return how many there were."""
        self.counts.deletes += 1
        if not range_end:
            keys = [key] if self.index.newest(key) else []
        elif self._is_deferred(self.index.count_live(key, end_of(range_end))):
            return self._defer_deletion(self.index.share_live(key, end_of(range_end)))
        else:
            keys = self.index.live(key, end_of(range_end))
        self._delete_now(keys)
        return len(keys)

    def _is_deferred(self, count: int) -> bool:
        """True if the deletion of so many keys is too much for this step."""
        return count > max(self.deletions_left, self.slice_size.deletions // _PENDING_COST)

    def _delete_now(self, keys: Sequence[bytes]) -> None:
        for one in keys:
            self.delete(one)
        self.deletions_left -= len(keys)

    def delete_leased(self, keys: Sequence[bytes]) -> None:
        """Delete the keys of a lease, in order."""
        if self._is_deferred(len(keys)):
            many = keys if isinstance(keys, SortedKeys) else SortedKeys.of_run([*keys])
            self._defer_deletion(many, is_of_lease=True)
        else:
            self._delete_now(keys)

    def _defer_deletion(self, keys: SortedKeys, *, is_of_lease: bool = False) -> int:
        """Hide keys from readers; `finish_deletions` does the rest. Returns how many there are."""
        if self._in_deletion is None:
            self.index = self._in_deletion = IndexInDeletion(self.index)
            self._leases.without_deleted = self._in_deletion.left_of_lease
        deletion = PendingDeletion(
            keys, revision(self.revision + 1, self._sub, tombstone=True), is_of_lease=is_of_lease
        )
        self._in_deletion.deletions.append(deletion)
        self._sub += len(keys)
        return len(keys)

    @property
    def pending_deletions(self) -> Sequence[PendingDeletion]:
        """The large deletions that are in effect and not finished."""
        return () if self._in_deletion is None else self._in_deletion.deletions

    def finish_deletions(self, batch: LargeBatch) -> Iterator[None]:
        """Finish the pending deletions, slice by slice: leases, index, and the records, which go into `batch`.

        More may come meanwhile. The index is that of before, with all done, once `end_deletion` is called.
        """
        while self._in_deletion is not None and (deletions := self._in_deletion.deletions):
            index, deletion = self._in_deletion, deletions[0]
            main = deletion.main
            while deletion.keys:
                keys, left, rev = index.add_next_tombstones(deletion, self.slice_size.tombstones)
                self._leases.detach_all(left)
                batch.add(
                    [(record_key(rev + 2 * place), encode_tombstone(main, key)) for place, key in enumerate(keys)]
                )
                yield
            del deletions[0]

    def fall_behind(self) -> None:
        """The engine gets what is done from now on later, until `end_deletion`. Nothing is compacted meanwhile."""
        if self.unwritten_from is None:
            self.unwritten_from = self.revision + 1
            self.compaction.is_paused = True

    def end_deletion(self) -> None:
        """The deletions are finished, and the engine has them."""
        self.unwritten_from = self._leases.without_deleted = None
        self.compaction.is_paused = False
        if self._in_deletion is not None:
            self.index = self._in_deletion.base
            self._in_deletion = None

    def delete(self, key: bytes) -> None:
        """Delete a key that lives."""
        previous = self.get(key)
        assert previous is not None, f"a key that lives has a value: {key!r}"
        if previous.lease:
            self._leases.detach(key)
        main = self.revision + 1
        rev = revision(main, self._sub, tombstone=True)
        self._sub += 1
        self.index.add(key, rev)
        self._writes.put(record_key(rev), encode_tombstone(main, key))
        if self.is_watched:
            self.changes.append(Change(m.KeyValue(key, 0, main), previous))

    def commit(self) -> int:
        """End a request: what it changed is one revision. Returns the revision that the store is at now."""
        if self._sub:
            self.revision += 1
            self._sub = 0
        return self.revision

    def take_changes(self) -> list[Change]:
        """The changes since the last call that were kept, in order, for the watchers."""
        changes, self.changes = self.changes, []
        return changes

    # -- reads

    def get(self, key: bytes) -> m.KeyValue | None:
        """The version that a key has now. The caller must not change it: the next call may return the same object."""
        rev = self.index.newest(key)
        if rev == self._got_rev:
            return self._got
        self._got_rev, self._got = rev, self._load_once(rev) if rev else None
        return self._got

    def _load_once(self, rev: int) -> m.KeyValue:
        """As `load`, without the cache: mostly the version is about to be overwritten."""
        return decode_record(self.record(rev))

    def record(self, rev: int) -> bytes:
        """The record of a revision of the index, without the cache."""
        return self._recent.find(rev) or self._read(rev)

    def record_view(self) -> RecordView:
        """A consistent view of the records as they are now."""
        return RecordView(self._engine.view(), self._writes.pending, self.slice_size)

    def get_at(self, key: bytes, main: int) -> m.KeyValue | None:
        """The version that a key had at a revision that is not compacted."""
        rev = self.index.at(key, main)
        return self.load(rev) if rev else None

    def load(self, rev: int) -> m.KeyValue:
        """The version written at a revision of the index."""
        return decode_record(self._recent.load(rev))

    def load_shared(self, rev: int) -> m.KeyValue:
        """As `load`, for callers that do not change it: what was written or asked for last is at hand."""
        if rev == self._got_rev and self._got is not None:
            return self._got
        return self.load(rev)

    def load_without_value(self, rev: int) -> m.KeyValue:
        """As `load`, without the value."""
        return decode_without_value(self._recent.load(rev))

    def _encoded_reader(self, encode: Callable[[bytes], EncodedKv]) -> Callable[[int], EncodedKv]:
        recent = self._recent
        return lambda rev: encode(recent.younger.get(rev) or self.record(rev))

    def _read(self, rev: int) -> bytes:
        raw = self._writes.get(record_key(rev))
        if raw is None:
            raise _missing(rev)
        return raw

    def check_revision(self, main: int) -> None:
        """Raise COMPACTED or FUTURE_REV unless a read at revision `main` (> 0) can be answered."""
        if main > self.read_revision:
            raise ApiError.of(ErrorKind.FUTURE_REV)
        if main < self.compact_revision:
            raise ApiError.of(ErrorKind.COMPACTED)

    def records(self, first: int, last: int) -> Iterator[tuple[bytes, bytes]]:
        """Every record from main revision `first` to `last` as the engine has it, in order.

        Reads the engine alone: not to be used between a change and its `flush`.
        """
        return self._engine.range(first_record_of(first), first_record_of(last + 1))

    # -- compaction

    def compact(self, main: int) -> None:
        """Give up history before revision `main`; what that removes is removed by `compaction.step`."""
        if main <= self.compact_revision:
            raise ApiError.of(ErrorKind.COMPACTED)
        if main > self.revision:
            raise ApiError.of(ErrorKind.FUTURE_REV)
        self.compaction.schedule(main, self.index if self._in_deletion is None else self._in_deletion.base)

    def skip_revisions(self, count: int) -> None:
        """Advance the revision by `count` and compact the history up to it.

        Like etcdutl, record the new revision under the empty key, so that snapshots and hashes match etcd's.
        """
        self.revision += count
        rev = self.revision << MAIN_SHIFT
        self.index.add(b"", rev)
        self._writes.put(record_key(rev), encode_record(0, 0, 0, 0, b"", b""))
        self.compact(self.revision)


def _missing(rev: int) -> LookupError:
    return LookupError(
        f"revision {main_of(rev)}.{sub_of(rev)} is in the index and not in the engine: "
        "the data directory is damaged; replace this member"
    )


def end_of(range_end: bytes) -> bytes | None:
    r"""The end of a range as the index wants it: None for etcd's `\0`, which stands for "from key on"."""
    return None if range_end == FROM_KEY else range_end
