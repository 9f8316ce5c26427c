"""Restores and forced starts that lose writes, beside a backup, a standby, compactions and clients with caches.

A restore may go back to any earlier snapshot, and some members may have lost their disks before it.
The test records the keys at every revision that the cluster still has, and checks four rules:

1. No revision is used twice, and no member or standby serves a lost one.
2. Every other revision is readable until it is compacted.
3. A cache that resumes a watch, and reads the keys again only after a compaction error, has the true keys.
4. The standby and the backup continue. The standby needs an operator only if it has lost writes.
"""

import re
import tempfile
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import NamedTuple

import pytest
import trio

from tests.harness.mistakes import configure, copy_disk, kill_all, listing, restore_over, save_snapshot, set_disk
from tests.tools.backup.backups import Backups, hash_of
from tests.tools.standby.rig import Pair, machine_of, open_pair, start_again
from trioetcd.api import messages as m
from trioetcd.client import Client, Compacted, delete_op, put_op
from trioetcd.client.blocks import background
from trioetcd.storage.changes import Diverged
from trioetcd.testing.simulation import simulate

STEPS = 30
GAP = 1_000_000_000
Keys = dict[bytes, bytes]


class Copy(NamedTuple):
    """A snapshot or a disk. `put_back` makes it the data of the stopped cluster."""

    kind: str
    states: dict[int, Keys]
    joints: set[int]
    compacted: int
    put_back: Callable[[], None]


@dataclass
class Cache:
    """Trusts revisions, unlike a `Mirror`. With an `offset` of 0, it resumes as a new watch of the Go client does."""

    offset: int
    revision: int = 2
    keys: Keys = field(default_factory=dict)


async def read(client: Client, revision: int = 0) -> Keys:
    return {kv.key: kv.value for kv in (await client.get("k/", prefix=True, revision=revision)).kvs}


class Run:
    def __init__(self, pair: Pair, backups: Backups, nursery: trio.Nursery, random: Random) -> None:
        self.reached: Counter[str] = Counter()
        self._pair, self._backups, self._nursery, self._random = pair, backups, nursery, random
        self._client = pair.source_client
        self._states: dict[int, Keys] = {2: {}}  # by revision, in ascending order
        self._lost: set[int] = set()  # includes the first and last revision of each gap
        self._written: set[int] = set()  # the revisions of all writes, lost or not
        self._joints: set[int] = set()  # the unreadable revisions between two gaps
        self._compacted = 0
        self._copies: list[Copy] = []  # disks only since the last disaster, because a force would repeat revisions
        self._caches = [Cache(offset) for offset in (0, 0, 1, 1)]
        self._replicator: trio.CancelScope | None = None
        self._has_diverged = False  # the standby stores that, even if a later restore brings its writes back

    @property
    def _revision(self) -> int:
        return next(reversed(self._states))

    async def run(self) -> None:
        self._nursery.start_soon(self._backups.job(upload_seconds=1, hash_seconds=2).run)
        await self._toggle_replicator()
        steps = [self._write] * 4 + [self._copy, self._lose_writes] * 2
        steps += [
            self._compact,
            self._compact_like_a_script,
            self._toggle_replicator,
            self._repair_standby,
            self._restart,
        ]
        for _ in range(STEPS):
            await self._random.choice(steps)()
            await trio.sleep(self._random.choice([0, 0, 0.3, 1.5]))
            await self._check_reads()
            await self._resume(self._random.choice(self._caches))
        await self._repair_standby()
        await self._check_backup()

    # -- steps

    async def _write(self) -> None:
        for _ in range(self._random.choice([1, 1, 2, 5])):
            keys, (key, other) = dict(self._states[self._revision]), self._random.sample(range(6), 2)
            keys[b"k/%d" % key] = value = self._random.randbytes(8)
            keys.pop(b"k/%d" % other, None)
            response = await self._client.txn(success=[put_op(f"k/{key}", value), delete_op(f"k/{other}")])
            assert response.header.revision not in self._lost, f"revision {response.header.revision} was used twice"
            assert response.header.revision == self._revision + 1
            self._states[response.header.revision] = keys
            self._written.add(response.header.revision)

    async def _compact(self) -> None:
        revision = self._random.choice([*self._states, *sorted(self._lost)])
        if revision not in self._states and self._revision - revision < GAP // 2:
            return  # only a script's subtraction leads there
        with suppress(Compacted):
            await self._client.compact(revision, physical=self._random.random() < 0.5)
            assert revision in self._states, f"the history was compacted at the lost revision {revision}"
            self._compacted = revision
            self.reached["compaction"] += 1

    async def _compact_like_a_script(self) -> None:
        kept, real = self._random.choice([1, 3, 10]), sorted({1, *self._states, *self._joints})
        target = next(one for one in real[-1 - kept :] if one not in self._joints)
        if real[-1 - kept :][0] <= self._compacted < target:  # the compact revision has become a joint
            with pytest.raises(Compacted):
                await self._client.compact(self._revision - kept)
        elif self._revision > kept and target > self._compacted:
            await self._client.compact(self._revision - kept)
            self._compacted = target
            self.reached["compaction across a gap" if target < self._revision - kept else "compaction"] += 1

    async def _restart(self) -> None:
        await kill_all(self._pair.source)
        await start_again(self._pair.source)

    async def _copy(self) -> None:
        source = self._pair.source
        await source.wait_converged()
        member = self._random.choice(source.members)
        if self._random.random() < 0.5:
            kind, snapshot = "restore", await save_snapshot(member, self._pair.snapshot.parent)

            def put_back() -> None:
                for one in self._random.sample(source.members, self._random.randrange(len(source.members))):
                    one.wipe()
                for one in source.members:
                    restore_over(one, snapshot)
        else:
            kind, disk = "force", copy_disk(member)
            if disk.filesystem.exists(note := member.config.layout.force_note):
                disk.filesystem.unlink(note)

            def put_back() -> None:
                set_disk(member, disk)
                configure(member, force_new_cluster=True, initial_cluster=listing(member))
                source.members = (member,)

        self._copies.append(Copy(kind, dict(self._states), set(self._joints), self._compacted, put_back))

    async def _lose_writes(self) -> None:
        if not self._copies:
            await self._copy()
            return
        source, copy = self._pair.source, self._random.choice(self._copies)
        await kill_all(source)
        copy.put_back()
        highest, lost = self._revision, self._states.keys() - copy.states.keys()
        self._lost = (self._lost | lost | self._joints) - copy.states.keys() - copy.joints
        self._states, self._joints, self._compacted = dict(copy.states), set(copy.joints), copy.compacted
        self._copies = [one for one in self._copies if one.kind == "restore"]
        self.reached[f"{copy.kind} {'with' if lost else 'without'} loss"] += 1
        await start_again(source)
        for member in source.members:
            configure(member, force_new_cluster=False)
        revision = (await self._client.get("k/")).header.revision
        assert revision > highest, f"the cluster went back from revision {highest} to {revision}"
        self.reached["restore above an earlier gap"] += revision > self._revision + GAP
        while self._revision < revision:
            self._skip()
        assert self._revision == revision

    def _skip(self) -> None:
        last, keys = self._revision, self._states[self._revision]
        if last > 2 and last - 1 not in self._states.keys() | self._joints:
            del self._states[last]
            self._joints.add(last)
        self._lost |= {last + 1, last + GAP - 1}
        self._states[last + GAP] = keys

    async def _toggle_replicator(self) -> None:
        async def follow(scope: trio.CancelScope) -> None:
            with scope:
                try:
                    await self._pair.follow()
                except Diverged:
                    if not (self._has_standby_lost_writes or self._has_diverged):
                        raise
                    self._has_diverged = True

        if self._replicator is None:
            self._replicator = trio.CancelScope()
            self._nursery.start_soon(follow, self._replicator)
        else:
            self._replicator.cancel()
            self._replicator = None

    @property
    def _has_standby_lost_writes(self) -> bool:
        return machine_of(self._pair.standby).store.revision in self._lost

    async def _repair_standby(self) -> None:
        if self._has_standby_lost_writes or self._has_diverged:
            if self._replicator is not None:
                await self._toggle_replicator()
            await self._rejoin()
        elif self._revision - machine_of(self._pair.standby).store.revision >= GAP:
            self.reached["standby crossed a gap"] += 1
        if self._replicator is None:
            await self._toggle_replicator()
        await self._pair.wait_equal()
        for revision in self._lost:
            with pytest.raises(Compacted):
                await self._pair.standby_client.get("k/", revision=revision, serializable=True)

    async def _rejoin(self) -> None:
        """A standby that has lost only a gap needs no confirmation if the same snapshot was restored again."""
        last_write, refusal = machine_of(self._pair.standby).store.revision, None
        while last_write > GAP and last_write not in self._written:
            last_write -= GAP
        try:
            await self._pair.rejoin()
        except Diverged as error:
            refusal = str(error)
        if refusal is None:
            assert not self._has_diverged, "a standby that had diverged rejoined without confirmation"
            assert last_write not in self._lost, f"the standby discarded revision {last_write} without confirmation"
            return
        assert "--discard-local-data" in refusal
        await self._pair.rejoin(may_discard=True)
        self._has_diverged = False
        self.reached["standby discarded"] += 1

    # -- rules

    async def _check_reads(self) -> None:
        client = self._random.choice(self._pair.source.members).client
        for revision in self._random.choices(
            [*self._states, *sorted(self._lost | self._joints - {self._compacted})], k=4
        ):
            found = None
            with suppress(Compacted):
                found = await read(client, revision)
            expected = self._states.get(revision) if revision >= self._compacted else None
            assert found == expected, f"revision {revision} (lost: {revision in self._lost}) has the keys {found}"

    async def _resume(self, cache: Cache) -> None:
        start = cache.revision + cache.offset
        try:
            async with self._client.history("k/", prefix=True, start_revision=start) as history:
                async for event in history:
                    cache.keys[event.kv.key] = event.kv.value
                    if event.type == m.EventType.DELETE:
                        del cache.keys[event.kv.key]
        except Compacted:
            is_kept = start >= self._compacted and (start in self._states or start == self._revision + 1)
            assert not is_kept, f"a watch from revision {start} was refused"
            cache.keys = await read(self._client)
            self.reached["cache read again"] += 1
        assert cache.keys == self._states[self._revision], f"a watch from revision {start} left a cache wrong"
        cache.revision = self._revision

    async def _check_backup(self) -> None:
        await trio.sleep(10)
        generations = re.findall(r"generation-(\d+): revisions \d+ to (\d+)", self._backups.list())
        for name, last in generations:
            assert f"Restored revision {last} " in self._backups.restore(f"--generation={name}")
        assert int(generations[-1][1]) == self._revision, "the backup has stopped"
        assert hash_of(self._backups.output) == (await self._client.call(m.HashKVRequest())).hash


def run_seed(seed: int) -> Counter[str]:
    reached: Counter[str] = Counter()

    async def run(folder: Path, patch: pytest.MonkeyPatch) -> None:
        random = Random(seed)
        async with open_pair(folder, random.choice([1, 3]), seed=seed, standby_size=1) as pair, background() as nursery:
            (backups := Backups(pair)).use_objects(patch)
            await (one := Run(pair, backups, nursery, random)).run()
            reached.update(one.reached)

    with tempfile.TemporaryDirectory() as folder, pytest.MonkeyPatch.context() as patch:
        patch.setattr("trioetcd.tools.backup.job._RESTART_SECONDS", 2)
        simulate(run, Path(folder), patch, seed=seed)
    return reached
