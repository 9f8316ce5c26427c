"""Writes a stream of keys and leases in batches, for `import` and `undo`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from contextlib import contextmanager, suppress
from itertools import compress
from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.cli.ctl.exits import Refusal
from trioetcd.cli.ctl.json_lines import KeyLine, LeaseLine
from trioetcd.cli.ctl.key_reports import Tally, quote_key, require_no_registrations
from trioetcd.cli.process.interrupts import raise_if_interrupted
from trioetcd.client import (
    Client,
    EtcdError,
    LeaseNotFound,
    NoSpace,
    PermissionDenied,
    RequestTooLarge,
    create_revision_of,
    lease_of,
    put_op,
    txn_op,
    value_of,
)
from trioetcd.client.batches import (
    grant_missing,
    granted_ttls,
    is_lock,
    is_place,
    keys_where,
    send_nested,
    write_in_parts,
)
from trioetcd.client.transport.failures import is_final

_OPS_MAX: Final = 100
_BATCH_BYTES_MAX: Final = 500_000
"""The batch limits. By default, etcd accepts 128 operations and 1.5 MiB per transaction."""
_SPACE_POLL_SECONDS: Final = 1.0
_WAITING: Final = (
    "the database is full; waiting for space. If this lasts, compact it or raise its quota, and disarm any alarm that "
    "remains"
)


class KeyWriter:
    """Skips the keys of locks and elections. With `skips_ended`, it also skips the keys of leases that do not exist.

    With `on_full`, it calls that function at the first NOSPACE error, and then waits for space instead of failing.
    """

    def __init__(
        self,
        client: Client,
        tally: Tally | None = None,
        *,
        only_missing: bool = False,
        keeps_registrations: bool = False,
        skips_ended: bool = False,
        on_full: Callable[[], None] | None = None,
    ) -> None:
        self._client = client
        self._tally = tally or Tally("imported")
        self._only_missing = only_missing
        self._keeps_registrations = keeps_registrations
        self._skips_ended = skips_ended
        self._on_full = on_full
        self._was_full = False
        self._locking: set[int] = set()  # the leases of skipped keys
        self._undecided: set[int] = set()  # those that --keep-registrations may grant; a substitute would strand keys
        self._ttls: dict[int, int] = {}
        self._granted: dict[int, int] = {}  # the ID in the cluster, for each in the lines
        self._new_leases: set[int] = set()
        self._batch: dict[bytes, KeyLine] = {}
        self._batch_bytes = 0
        self.finished_lines = 0
        """This many of the first lines have been written or skipped."""

    @property
    def needed_space(self) -> bool:
        """Whether a key has been written, or refused for lack of space. Either can lead to a compaction."""
        return self._was_full or self._tally.count > 0

    def survey(self, line: LeaseLine | KeyLine) -> None:
        """Call this for every line before `write` gets the first lease. A later line may forbid granting it."""
        if isinstance(line, LeaseLine):
            if line.has_lock:
                self._locking.add(line.id)
        elif (is_lock if self._keeps_registrations else is_place)(*line):
            self._locking.add(line.lease)
            if not is_lock(*line):
                self._undecided.add(line.lease)

    async def write(self, lines: Iterable[LeaseLine | KeyLine]) -> None:
        """Write the lines, and print the result. Raises `Refusal` at the end if a registration may be missing."""
        taken = 0
        try:
            for line in lines:
                if isinstance(line, LeaseLine):
                    if len(self._new_leases) == _OPS_MAX:
                        await self._flush(taken)
                    self._ttls.setdefault(line.id, line.ttl)
                    self._new_leases.add(line.id)
                elif is_lock(*line):
                    self._tally.places.add(line.key)
                else:
                    is_full = len(self._batch) == _OPS_MAX or self._batch_bytes + len(line.value) > _BATCH_BYTES_MAX
                    if is_full or line.key in self._batch:
                        await self._flush(taken)
                    self._batch[line.key] = line
                    self._batch_bytes += len(line.key) + len(line.value)
                taken += 1
            await self._flush(taken)
        finally:
            self._tally.end()
        require_no_registrations(self._tally.doubtful.count)

    async def require_fit(self, line: KeyLine) -> None:
        """No request reveals the server's size limit, so send the put in a branch that never runs."""
        with _naming_oversized(ops := [self._op_for(line)]):
            await self._client.txn(failure=ops)

    async def _flush(self, taken_lines: int) -> None:
        """Once the database has been full, an outage is retried too, because raising a quota takes a restart."""
        while True:
            try:
                await self._write_batch()
                break
            except EtcdError as error:
                if self._on_full is None or not (
                    isinstance(error, NoSpace) or (self._was_full and not is_final(error))
                ):
                    raise
                if not self._was_full:
                    self._was_full = True
                    self._tally.warn(_WAITING)
                    self._on_full()
            await trio.sleep(_SPACE_POLL_SECONDS)
        self.finished_lines = taken_lines
        await trio.lowlevel.checkpoint_if_cancelled()  # a Ctrl-C that came with the response must not wait for input

    async def _write_batch(self) -> None:
        """This can be repeated after a failed request, so it counts the keys after the last one."""
        raise_if_interrupted()
        tally, batch = self._tally, self._batch
        if self._skips_ended:
            await self._drop_ended()
        await self._drop_doubtful()
        if self._undecided:
            await self._drop_ended()
        needed = (self._new_leases - self._locking).union(line.lease for line in batch.values())
        await self._grant({one for one in needed if one not in self._granted})
        written = await self._put_batch(needed)
        kept = [line for line in batch.values() if line.key not in written]
        for key in await keys_where(self._client, [value_of(line.key) != line.value for line in kept]):
            tally.different.add(key)
        tally.add(len(written))
        tally.kept += len(kept)
        for key, _, lease in batch.values():
            if self._granted.get(lease, lease) != lease and key in written:
                tally.substituted.add(key)
        self._new_leases, self._batch, self._batch_bytes = set(), {}, 0

    async def _drop_ended(self) -> bool:
        """Return whether any key was dropped."""
        leases = {line.lease for line in self._batch.values() if line.lease}
        if not self._skips_ended:
            leases &= self._undecided
        ended = leases - (await granted_ttls(self._client, leases)).keys()
        for line in [line for line in self._batch.values() if line.lease in ended]:
            self._tally.ended.add(self._batch.pop(line.key).key)
        return bool(ended)

    async def _drop_doubtful(self) -> None:
        doubtful = [line for line in self._batch.values() if not self._keeps_registrations and is_place(*line)]
        present = await self._find_present(doubtful)
        self._tally.kept += len(present)
        for line in doubtful:
            del self._batch[line.key]
            if line.key not in present:
                self._tally.doubtful.add(line.key)

    async def _find_present(self, lines: Sequence[KeyLine]) -> set[bytes]:
        """Return the keys that a write would not change, so that skipping them loses nothing."""
        if self._only_missing:
            return {*await keys_where(self._client, [create_revision_of(line.key) != 0 for line in lines])}
        with suppress(PermissionDenied):  # a plain import needs only permission to write
            same_value = await keys_where(self._client, [value_of(line.key) == line.value for line in lines])
            same_lease = await keys_where(self._client, [lease_of(line.key) == line.lease for line in lines])
            return {*same_value} & {*same_lease}
        return set()

    async def _grant(self, leases: AbstractSet[int]) -> None:
        ttls = {one: self._ttls[one] for one in leases if one in self._ttls}
        substitutes = await grant_missing(self._client, ttls, self._locking)
        self._granted.update((one, substitutes.get(one, one)) for one in ttls)

    async def _put_batch(self, leases: AbstractSet[int]) -> set[bytes]:
        """Return the keys that were written."""
        written: set[bytes] = set()  # filled part by part, because a later part may fail

        async def put(ops: Sequence[m.RequestOp]) -> None:
            with _naming_oversized(ops):
                if self._only_missing:
                    ops = [*compress(ops, await send_nested(self._client, ops))]
                else:
                    await self._client.txn(success=ops)
            written.update(_put_in(op).key for op in ops)

        may_grant = True
        while ops := [self._op_for(line) for line in self._batch.values() if line.key not in written]:
            try:
                await write_in_parts(put, ops)
                break
            except LeaseNotFound:  # a short lease has expired meanwhile
                if await self._drop_ended():
                    continue
                if not may_grant:
                    raise
                may_grant = False
                await self._grant(leases)
        return written

    def _op_for(self, line: KeyLine) -> m.RequestOp:
        put = put_op(line.key, line.value, lease=self._granted.get(line.lease, line.lease))
        return txn_op(m.TxnRequest([create_revision_of(line.key) == 0], [put])) if self._only_missing else put


def _put_in(op: m.RequestOp) -> m.PutRequest:
    put = (op if op.request_txn is None else op.request_txn.success[0]).request_put
    assert put is not None
    return put


@contextmanager
def _naming_oversized(ops: Sequence[m.RequestOp]) -> Iterator[None]:
    """Raise `Refusal` if a single put is too large. A batch can still be split."""
    try:
        yield
    except RequestTooLarge as error:
        if len(ops) > 1:
            raise
        put = _put_in(ops[0])
        raise Refusal(
            f"{error.message}: the value of {quote_key(put.key)} has {len(put.value):,} bytes; "
            "shorten it, or raise the server's --max-request-bytes"
        ) from error
