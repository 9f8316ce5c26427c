"""Computes state hashes in slices, without blocking other requests."""

from functools import partial
from typing import Final

import google_crc32c
import msgpack
import trio

from trioetcd.api.errors import ApiError
from trioetcd.scheduling.slicing.runner import run_slices
from trioetcd.storage.engine import EngineClosed
from trioetcd.storage.headroom import check_fits
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.hash import HashKv, RevisionUnwritten, hash_in_slices

_POLL_SECONDS: Final = 0.02
_PACKED_LEASE_BYTES: Final = 160
_PACKED_COPIES: Final = 4


async def hash_keys(machine: StateMachine, revision: int, *, for_clients: bool = False) -> HashKv:
    """Hash the keys at `revision` (0 for the latest), restarting if a snapshot replaces the store.

    With `for_clients`, recently compacted revisions return their cached hashes, as in etcd. May raise COMPACTED or
    FUTURE_REV. Raises `EngineDamage` if an engine file is missing or truncated, because reading it would crash the
    process.
    """
    while True:
        if not 0 < revision <= machine.store.written_revision:
            await wait_written(machine)
        machine.engine.check_files()
        try:
            store = machine.store
            compute = store.compaction_hashes.for_revision if for_clients else partial(hash_in_slices, store)
            return await run_slices(compute(revision))
        except EngineClosed, RevisionUnwritten:
            await trio.lowlevel.checkpoint()


async def hash_state(machine: StateMachine) -> int:
    """Hash a consistent view of all replicated state.

    Members at the same applied index get the same result. etcd's hash, in contrast, also covers member-local data.
    """
    while True:
        needed_bytes = _PACKED_COPIES * machine.auth.memory_bytes + _PACKED_LEASE_BYTES * len(machine.leases)
        check_fits(machine.store.free_bytes, needed_bytes, "hash its leases and accounts", "use HashKV")
        rest, revision = machine.pack_without_keys(), machine.store.revision
        try:
            keys = await hash_keys(machine, revision)
        except ApiError:
            await trio.lowlevel.checkpoint()
            continue  # the revision was compacted during hashing, so retry with the newer state
        return int(google_crc32c.extend(google_crc32c.value(rest), msgpack.packb(keys)))


async def wait_written(machine: StateMachine) -> None:
    """Wait until the engine has all currently applied entries and has reached the compaction revision."""
    index = machine.applied.index
    while machine.written.index < index or machine.store.written_revision < machine.store.compact_revision:  # noqa: ASYNC110 # rare, so polling is adequate
        await trio.sleep(_POLL_SECONDS)
