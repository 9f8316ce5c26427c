"""Hashes of the state, made in slices while requests go on."""

from __future__ import annotations

from functools import partial

import google_crc32c
import msgpack
import trio

from trioetcd.api.errors import ApiError
from trioetcd.node.maintenance.written import wait_written
from trioetcd.node.turns import run_slices
from trioetcd.storage.engine import EngineClosed
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.hash import HashKv, hash_in_slices


async def hash_keys(machine: StateMachine, revision: int, *, for_clients: bool = False) -> HashKv:
    """Hash the keys as of a revision, 0 being now; begin anew when a snapshot replaced the state meanwhile.

    Clients are told what etcd tells them, also of the last compacted revisions; members compare the state alone.

    Raises COMPACTED and FUTURE_REV. `EngineDamage` if a file of the engine is missing or too short, before a read of it
    ends the process.
    """
    while True:
        if not 0 < revision <= machine.store.written_revision:
            await wait_written(machine)
        machine.engine.check_files()
        try:
            store = machine.store
            answer = store.compaction_hashes.answer if for_clients else partial(hash_in_slices, store)
            return await run_slices(answer(revision))
        except EngineClosed:
            await trio.lowlevel.checkpoint()


async def hash_state(machine: StateMachine) -> int:
    """Hash everything replicated, as it is at one moment: the same on all members that have applied the same.

    etcd hashes the pages of its database, which differ from member to member in what is not replicated. Here it is the
    keys, and what the machine packs of all the rest.
    """
    while True:
        rest, revision = machine.pack_without_keys(), machine.store.revision
        try:
            keys = await hash_keys(machine, revision)
        except ApiError:
            await trio.lowlevel.checkpoint()
            continue  # history up to that revision was given up meanwhile: the state has moved on
        return int(google_crc32c.extend(google_crc32c.value(rest), msgpack.packb(keys)))
