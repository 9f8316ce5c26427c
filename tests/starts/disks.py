"""Runs a cluster once, and keeps the disks and snapshots from which every directory state is made."""

from dataclasses import replace
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import trio

from tests.harness.earlier_members import running_releases
from tests.harness.mistakes import copy_disk, listing, read_snapshot, restore_pairs, save_snapshot, set_disk
from tests.starts.cases import FORCED, LONE, RESTORED, State
from tests.starts.pasts import live_through, resolving_names
from tests.starts.root_password import root_passwords
from trioetcd.api import messages as m
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.simulation import simulate

SEGMENT_BYTES = 32_000
KEYS = ("key-a", "key-b", "key-c")

_KEY_COUNTS = {
    **dict.fromkeys((State.INTACT, State.FORCED, State.COPY), 3),
    **dict.fromkeys((State.LAGGING, State.RESTORED, State.ETCDUTL, *LONE), 2),
    **dict.fromkeys((State.ROLLED_BACK, State.STALE_FORCED, State.RESTORED_OTHER, State.ETCDUTL_OTHER), 1),
    State.EMPTY: 0,
}


def keys_in(state):
    return frozenset(KEYS[: _KEY_COUNTS[state]])


class Disks(NamedTuple):
    """`disks` and `snapshots` are indexed by the number of keys that had been written."""

    configs: list
    initial_cluster: tuple
    disks: dict
    snapshots: dict

    def give(self, member, place, state, release):
        """Put a stopped member's directory into a state, and set the flags that belong to it."""
        member.config = replace(member.config, force_new_cluster=state in FORCED)
        count = _KEY_COUNTS[state]
        if state is State.EMPTY:
            member.wipe()
        elif restore := RESTORED.get(state):
            # The token is among the flags of the whole cluster, which a restore as a cluster of one omits.
            token = {} if state in LONE else {"initial_cluster_token": member.config.initial_cluster_token}
            config = restore.config(*listing(member), self.initial_cluster, data_dir=member.config.data_dir, **token)
            restore_pairs(member, self.snapshots[count], config, release=release, is_etcdutl=restore.is_etcdutl)
        else:
            set_disk(member, self.disks[count][(place + 1) % 3 if state is State.COPY else place])


@cache
def disks_of(past, founder, releases, *, has_root_password=False):
    with (
        running_releases({f"m{place}": one for place, one in enumerate(releases)}),
        root_passwords(has_root_password),
        TemporaryDirectory() as scratch,
    ):
        return simulate(lambda: _run(past, founder, releases[0], Path(scratch)), seed=0)


async def _run(past, founder, release, scratch):
    async with MemoryCluster(3, start=False, wal_segment_bytes=SEGMENT_BYTES) as cluster:
        with resolving_names(cluster, past, release):
            await live_through(past, cluster, cluster.members[founder or 0], scratch)
            await trio.sleep(10)
            disks, snapshots = await _write_keys(cluster, scratch)
        return Disks([one.config for one in cluster.members], listing(*cluster.members[:3]), disks, snapshots)


async def _write_keys(cluster, scratch):
    disks, snapshots = {}, {}
    for count, key in enumerate(KEYS, 1):
        await cluster.members[0].client.put(key, "value")
        await trio.sleep(1)
        snapshots[count] = read_snapshot(await save_snapshot(cluster.members[0], scratch))
        # A member stores the commit index with its next entry.
        await cluster.members[0].client.call(m.AlarmRequest(action=m.AlarmAction.GET))
        await trio.sleep(1)
        disks[count] = [copy_disk(one) for one in cluster.members]
    return disks, snapshots


class SharedWal:
    """The file system of a copy of `original`, on which the WAL directory is still the original's."""

    def __init__(self, own, original):
        self.own, self.original = own, original

    def __getattr__(self, name):
        def call(path, *arguments):
            is_shared = path.is_relative_to(self.original.config.wal_directory)
            return getattr(self.original.filesystem if is_shared else self.own, name)(path, *arguments)

        return call
