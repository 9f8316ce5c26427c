"""What operators do to the disks of in-memory members: copy them, put copies back, and restore snapshots."""

from __future__ import annotations

from dataclasses import replace
from itertools import count
from random import Random
from typing import NamedTuple

from trioetcd.config import StartRefused, Url
from trioetcd.log import null_logger
from trioetcd.node.startup.restore import restore
from trioetcd.raft import LogLost
from trioetcd.storage.engine.transfer import write_pairs
from trioetcd.storage.etcd_files.bolt_reader import BoltReader
from trioetcd.storage.etcd_files.state import engine_pairs
from trioetcd.testing.disk import MemoryFileSystem
from trioetcd.testing.engines import MemoryEngineFolder, _Store

_NUMBERS = count()


class Disk(NamedTuple):
    filesystem: MemoryFileSystem
    stores: dict[int, list[tuple[bytes, bytes]]]


def copy_disk(member):
    """Copy the disk as a snapshot of the volume would. The member may be running."""
    stores = {number: list(store.live.range(b"", None)) for number, store in member.engines._stores.items()}
    return Disk(member.filesystem.clone(), stores)


def set_disk(member, disk):
    """Replace the disk of a stopped member."""
    member.filesystem = disk.filesystem.clone()
    member.filesystem.before_operation = member._operation
    member.filesystem._locked.clear()
    member.engines = MemoryEngineFolder(
        filesystem=member.filesystem, directory=member.config.data_dir / "member", random=Random(0)
    )
    for number, pairs in disk.stores.items():
        store = member.engines._stores[number] = _Store()
        store.write(pairs, sync=True)
    member.engines._stores_made = max(disk.stores, default=0)


async def save_snapshot(member, directory):
    path = directory / f"snapshot-{next(_NUMBERS)}.db"
    async with member.client.snapshot() as blobs:
        path.write_bytes(b"".join([blob async for blob in blobs]))
    return path


def restore_member(member, snapshot, *, bump=0):
    """Wipe a stopped member and restore a snapshot file with its flags."""
    member.wipe()
    member._off = False
    with BoltReader(snapshot) as database:
        restore(
            write_pairs(engine_pairs(database)),
            config=member.config,
            filesystem=member.filesystem,
            engine_folder=member.engines,
            log=null_logger(),
            wal_segment_bytes=member._wal_segment_bytes,
            replay=lambda machine: machine.store.skip_revisions(bump) if bump else None,
        )


def at_address(member, host, **settings):
    """Give a stopped member the peer and client URLs of another host."""
    peer, client = (Url("http", host, 2380),), (Url("http", host, 2379),)
    member.config = replace(
        member.config,
        listen_peer_urls=peer,
        initial_advertise_peer_urls=peer,
        listen_client_urls=client,
        advertise_client_urls=client,
        **settings,
    )


def clone(cluster, member, name, host="10.0.1.1"):
    """Return a stopped member on a new host with a copy of the disk of `member`. It is not one of `cluster.members`."""
    copy = cluster._make_member(replace(member.config, name=name))
    at_address(copy, host)
    set_disk(copy, copy_disk(member))
    return copy


async def try_start(member):
    """Start a member, and store a refusal or a fatal error in `member.failure` instead of raising it."""
    member.may_fail, member.failure = True, None
    try:
        await member.start()
    except* (StartRefused, LogLost) as errors:
        member.failure = errors


def failure_of(member):
    """Return the first error that stopped a member."""
    error = member.failure
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error
