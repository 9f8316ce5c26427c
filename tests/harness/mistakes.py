"""What operators do to the disks of in-memory members: copy them, put copies back, and restore snapshots."""

from contextlib import closing
from dataclasses import replace
from itertools import count
from random import Random
from typing import NamedTuple

import trio

from tests.harness.earlier_members import config_for, module_of
from trioetcd.config import InitialMember, StartRefused, Url
from trioetcd.log import null_logger
from trioetcd.raft import LogLost
from trioetcd.startup.restore.former_data import FormerData, read_open_data
from trioetcd.startup.restore.restored_members import choose_identity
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


def read_snapshot(path):
    with BoltReader(path) as database:
        return list(engine_pairs(database))


def restore_member(member, snapshot, **options):
    """Wipe a stopped member and restore a snapshot file with its flags."""
    restore_pairs(member, read_snapshot(snapshot), member.config, **options)


def restore_over(member, snapshot):
    """Replace a stopped member's data, if any, as the start after `trioetcd restore` does."""
    former, layout = FormerData(), member.config.layout
    member._off = False
    if member.filesystem.exists(layout.member):
        with closing(member.engines.open(create=False)) as engine:
            former = read_open_data(engine, layout, member.filesystem)
    identity = choose_identity(member.config, member.config.initial_members, former, ())
    restore_member(member, snapshot, bump=None, identity=identity)


def restore_pairs(member, pairs, config, *, bump=0, release=None, is_etcdutl=False, identity=None):
    """With `is_etcdutl`, leave what a member makes of a directory that `etcdutl` restored: its log starts in term 1.

    A `bump` of None leaves a gap, as the plain command does.
    """
    module, config = module_of(release, "startup.restore.restore"), config_for(release, config)

    def replay(machine):
        if bump is None:
            machine.store.leave_gap()
        elif bump:
            machine.store.skip_revisions(bump)
        if is_etcdutl:
            machine.applied = machine.applied._replace(index=len(config.initial_cluster), term=1)

    if is_etcdutl:
        members = module.initial_members(config)
        cluster_id = module.compute_cluster_id([one.id for one in members])
        identity = module.Identity(module.own_member(config, members).id, cluster_id, members)
    member.wipe()
    member._off = False
    module.restore(
        write_pairs(pairs),
        config=config,
        filesystem=member.filesystem,
        engine_folder=member.engines,
        log=null_logger(),
        wal_segment_bytes=member._wal_segment_bytes,
        replay=replay,
        identity=identity,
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


def configure(member, **settings):
    member.config = replace(member.config, **settings)


def listing(*members):
    return tuple(InitialMember(one.name, one.config.initial_advertise_peer_urls) for one in members)


async def kill_all(cluster):
    for member in cluster.running:
        await member.kill()


async def start_together(*members, settle_seconds=10):
    async with trio.open_nursery() as nursery:
        for member in members:
            nursery.start_soon(try_start, member)
    await trio.sleep(settle_seconds)
