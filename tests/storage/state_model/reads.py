"""Responses, reads and hashes that advance one slice at a time, and are then compared with the model."""

from collections.abc import Iterator
from itertools import chain, groupby
from typing import Any

import google_crc32c

from tests.simulation.model import Model, summarize
from tests.storage.applying import finish
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.scheduling.slicing import Unfinished
from trioetcd.storage.mvcc.etcd_records import etcd_records
from trioetcd.storage.mvcc.hash import RevisionUnwritten, hash_in_slices
from trioetcd.storage.mvcc.reader import read_range
from trioetcd.storage.mvcc.records import encode_record, encode_tombstone
from trioetcd.storage.mvcc.revision import record_key
from trioetcd.storage.mvcc.revision import revision as packed
from trioetcd.storage.mvcc.store import MvccStore
from trioetcd.storage.mvcc.txn import read_txn

Job = Iterator[None]


class Reads:
    """With `holds_expire`, a compaction may overtake a suspended read."""

    def __init__(self, model: Model, *, holds_expire: bool) -> None:
        self._model = model
        self._holds_expire = holds_expire

    def respond(self, store: MvccStore, request: object, result: Any, expected: object) -> Job:
        try:
            if isinstance(result, Unfinished):
                result = yield from result.slices
        except ApiError as error:
            self._check_overtaken(store, error)
            return
        yield  # large responses load their records while they are sent
        actual = result.message if isinstance(result, ApiError) else (result.header.revision, summarize(finish(result)))
        assert actual == expected, f"wrong response: {request}: expected {expected}, got {actual}"

    def _check_overtaken(self, store: MvccStore, error: ApiError) -> None:
        is_overtaken = self._holds_expire and store.compaction.kept_revision > 0
        assert is_overtaken and error == ApiError.of(ErrorKind.COMPACTED), f"a suspended read failed: {error!r}"  # noqa: PT018

    def read(self, store: MvccStore, request: m.RangeRequest | m.TxnRequest) -> Job:
        expected = self._model.read(request, store.revision, max(store.compact_revision, 0))
        if getattr(request, "revision", 0) > store.revision:
            expected = ErrorKind.FUTURE_REV.message
        try:
            result = (read_txn if isinstance(request, m.TxnRequest) else read_range)(store, request)
        except ApiError as error:
            result = error
        yield from self.respond(
            store, request, result, expected if isinstance(expected, str) else (store.revision, expected)
        )

    def hash(self, store: MvccStore, revision: int, *, for_clients: bool) -> Job:
        is_readable = store.compact_revision <= revision <= store.written_revision
        try:
            slices = store.compaction_hashes.for_revision(revision) if for_clients else hash_in_slices(store, revision)
            found = yield from slices
        except RevisionUnwritten:
            assert revision > store.written_revision, f"a hash waits for a revision that is written: {revision}"
            return
        except ApiError as error:
            if is_readable and not (for_clients and revision < store.compact_revision):  # it waited for an earlier one
                self._check_overtaken(store, error)
            return
        expected = {
            self._hash_of(revision, found.compact_revision, counts_tombstones=not for_clients, is_compacting=flag)
            for flag in (False, for_clients)
        }
        assert found.revision == revision, f"a hash has the wrong revision: expected {revision}, got {found}"
        assert found.hash in expected, f"wrong hash: {found}"

    def _hash_of(self, revision: int, compacted: int, *, counts_tombstones: bool, is_compacting: bool) -> int:
        """Hash the model's history by etcd's rules, which `storage/mvcc/hash.py` describes."""
        states = self._model.states
        kvs = [event.kv for event in self._model.events if event.kv.mod_revision <= revision]
        keeps_any = states[revision] or (is_compacting and kvs and kvs[-1].mod_revision == revision)

        def is_counted(kv: m.KeyValue) -> bool:
            if kv.mod_revision > compacted:
                return True
            if keeps_any:
                return states[revision].get(kv.key) == kv
            return states[compacted].get(kv.key) == kv or (kv.mod_revision == compacted and counts_tombstones)

        records = [
            (record_key(packed(main, sub, tombstone=not kv.version)), _record_of(kv))
            for main, changes in groupby(kvs, lambda kv: kv.mod_revision)
            for sub, kv in enumerate(changes)
            if is_counted(kv)
        ]
        return google_crc32c.value(b"key" + b"".join(chain.from_iterable(etcd_records(records))))


def _record_of(kv: m.KeyValue) -> bytes:
    if not kv.version:
        return encode_tombstone(kv.mod_revision, kv.key)
    return encode_record(kv.create_revision, kv.mod_revision, kv.version, kv.lease, kv.key, kv.value)
