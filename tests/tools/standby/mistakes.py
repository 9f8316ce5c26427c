"""Operator mistakes with one source and two standbys.

Every write replaces one key under `tip/` with a new one, so it leaves no evidence behind, and the test knows the exact
ancestry of each cluster's data. After each step it checks three rules:

1. Different histories never serve as one. A standby that reports being in sync holds a prefix of its source's history,
   and a second standby is not promoted while there is evidence of the first.
2. A healthy cluster never stops. The source accepts writes until it is fenced, and an intact history is replicated.
3. No data is discarded without confirmation.

At the end, it follows the advice in the error messages until every standby is in sync.
"""

import re
import tempfile
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random

import trio

from tests.tools.standby.rig import (
    Pair,
    copy_disks,
    machine_of,
    open_pair,
    open_sibling,
    save_snapshot,
    start_again,
    start_from,
    stop_all,
    wipe,
    without_identity,
)
from trioetcd.api import messages as m
from trioetcd.client import Client, Compacted, EtcdError, delete_op, put_op
from trioetcd.client.blocks import background
from trioetcd.storage.changes import Diverged
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.simulation import simulate
from trioetcd.tools.standby.promotion import PromotionFailed
from trioetcd.tools.standby.snapshots import make_standby

STEPS = 12
SETTLE_SECONDS = 9
"""Long enough for a replicator to take over and resync."""
ROOT = b"first"


def tip_of(cluster: MemoryCluster) -> bytes:
    """Name the cluster's last write. A wiped cluster has none."""
    store = machine_of(cluster).store
    tips = [kv.key for kv in store.range(m.RangeRequest(key=b"tip/", range_end=b"tip0")).kvs]
    assert len(tips) <= 1, f"a cluster has merged two histories: {tips}"
    return tips[0] if tips else ROOT if store.get(ROOT) else b""


@dataclass
class Standby:
    pair: Pair
    tip: bytes = ROOT
    replicator: trio.CancelScope | None = None
    has_met_another_history: bool = False
    has_seen_fence: bool = False

    @property
    def is_promoted(self) -> bool:
        return not machine_of(self.pair.standby).standby.active


class Operator:
    def __init__(self, pairs: list[Pair], nursery: trio.Nursery, random: Random, *, has_identity: bool) -> None:
        self.reached: Counter[str] = Counter()
        self._standbys = [Standby(pair) for pair in pairs]
        self._first = pairs[0]
        self._nursery, self._random, self._has_identity = nursery, random, has_identity
        self._parents = {ROOT: b""}
        self._revisions = {ROOT: 2}
        self._roll_back: Callable[[], Awaitable[None]] | None = None
        self._fenced_for: Standby | None = None  # as long as the first source still has that fence
        self._copy_fenced_for: Standby | None = None  # the fence that a rollback brings back
        self._may_be_fenced = False

    async def run(self) -> None:
        await self._copy_source()
        steps = (
            *(self._use, self._use, self._toggle_replicator, self._toggle_replicator, self._back_up, self._damage),
            *(self._damage, self._promote, self._promote, self._toggle_source, self._follow_sibling, self._rejoin),
        )
        for standby in self._standbys:
            self._start_replicator(standby)
        for _ in range(STEPS):
            standby = self._random.choice(self._standbys)
            await self._random.choice(steps)(standby)
            await self._check()
        await self._repair()

    # -- steps

    async def _use(self, standby: Standby) -> None:
        if standby.is_promoted:
            await self._write(standby.pair.standby, standby.pair.standby_client)
        elif standby.pair.source.running:
            await self._write(standby.pair.source, standby.pair.source_client)

    async def _write(self, cluster: MemoryCluster, client: Client, *, past: int = 0) -> None:
        if machine_of(cluster).alarms.corrupt:
            assert self._may_be_fenced, "the source is fenced although no standby was promoted"
            return
        for _ in range(self._random.randrange(1, 4) + min(max(past - machine_of(cluster).store.revision, 0), 40)):
            tip = b"tip/%d" % len(self._parents)
            self._parents[tip] = parent = tip_of(cluster)
            response = await client.txn(
                success=[delete_op(parent if parent.startswith(b"tip") else "-"), put_op(tip, "")]
            )
            self._revisions[tip] = response.header.revision
        if self._random.random() < 0.6:
            with suppress(Compacted):
                await client.compact(response.header.revision - self._random.choice([0, 0, 1]))

    async def _toggle_replicator(self, standby: Standby) -> None:
        if standby.replicator is None:
            self._start_replicator(standby)
        else:
            self._stop_replicator(standby)

    async def _toggle_source(self, _: Standby) -> None:
        source = self._first.source
        await (stop_all(source) if source.running else start_again(source))

    async def _back_up(self, _: Standby) -> None:
        if self._first.source.running and self._fenced_for is None:
            if self._random.random() < 0.5:
                await save_snapshot(self._first.source_client, self._first.snapshot)
            else:
                await self._copy_source()

    async def _copy_source(self) -> None:
        self._roll_back, self._copy_fenced_for = await copy_disks(self._first.source), self._fenced_for

    async def _damage(self, standby: Standby) -> None:
        source, mistake = self._first.source, self._random.choice(["wipe", "restore", "bump", "roll back", "force"])
        if mistake == "force":
            await self._force_new_cluster(source)
        else:
            self._fenced_for = self._copy_fenced_for if mistake == "roll back" else None
            if mistake in {"wipe", "roll back"}:
                await (wipe(source) if mistake == "wipe" else self._roll_back())
            else:
                bump = 20 if mistake == "bump" else 0
                await start_from(
                    source, self._first.snapshot, lambda it: it.store.skip_revisions(bump) if bump else None
                )
                await trio.sleep(3)
        self.reached[mistake] += 1
        self._note_histories()
        if self._random.random() < 0.8:
            await self._write(source, self._first.source_client, past=machine_of(standby.pair.standby).store.revision)

    async def _force_new_cluster(self, source: MemoryCluster) -> None:
        """Force a member that has missed the last writes, if there are several. The others are never used again."""
        await start_again(source)
        member = source.members[0]
        await member.stop()
        if source.running:
            await source.wait_leader()
            await trio.sleep(3)
            await self._write(source, self._first.source_client)
            await trio.sleep(2)
            await stop_all(source)
        member.config = replace(member.config, force_new_cluster=True)
        await member.start()
        await member.stop()
        member.config = replace(
            member.config, force_new_cluster=False, initial_cluster=member.config.initial_cluster[:1]
        )
        source.members = (member,)
        await self._copy_source()

    async def _promote(self, standby: Standby) -> None:
        if standby.is_promoted:
            return
        pair, how = standby.pair, self._random.choice(["fence", "fence", "force", "force", "force unchecked"])
        is_first_source = pair.source is self._first.source
        is_reachable = how != "force unchecked" and bool(pair.source.running)
        has_evidence = is_first_source and self._fenced_for is not None and (is_reachable or standby.has_seen_fence)
        source_tip = tip_of(pair.source) if pair.source.running else None
        try:
            await (pair.promote() if how == "fence" else pair.force(**{"source": None} if "un" in how else {}))
        except PromotionFailed, EtcdError:
            self.reached["second promotion refused" if has_evidence else "promotion refused"] += 1
            return
        assert not has_evidence, "a second standby was promoted although the source was fenced for the first"
        self.reached[how] += 1
        if how == "fence":
            assert tip_of(pair.standby) == source_tip, "a fenced promotion lost writes"
            self._may_be_fenced = True
            if is_first_source:
                self._fenced_for = standby
                await self._check()
                await self._random.choice([self._use, self._toggle_source])(standby)
                await self._promote(next(one for one in self._standbys if one is not standby))

    async def _follow_sibling(self, standby: Standby) -> None:
        (sibling,) = (one for one in self._standbys if one is not standby)
        if sibling.is_promoted and not standby.is_promoted:
            self._stop_replicator(standby)
            standby.pair = standby.pair._replace(source=sibling.pair.standby, source_client=sibling.pair.standby_client)
            self._start_replicator(standby)
            self.reached["follow sibling"] += 1

    async def _rejoin(self, standby: Standby) -> None:
        if not standby.is_promoted:
            self._stop_replicator(standby)
            with suppress(Diverged, EtcdError):
                await standby.pair.rejoin()

    def _start_replicator(self, standby: Standby) -> None:
        async def follow(scope: trio.CancelScope) -> None:
            with scope:
                while not standby.is_promoted:  # restarted, as by a service manager
                    with suppress(Diverged):
                        await standby.pair.follow()

        standby.replicator = trio.CancelScope()
        self._nursery.start_soon(follow, standby.replicator)

    def _stop_replicator(self, standby: Standby) -> None:
        if standby.replicator is not None:
            standby.replicator.cancel()
        standby.replicator = None

    # -- rules

    def _descends(self, tip: bytes, ancestor: bytes) -> bool:
        while tip and tip != ancestor:
            tip = self._parents[tip]
        return tip == ancestor

    def _note_histories(self) -> None:
        for standby in self._standbys:
            if standby.pair.source.running:
                copy, tip = machine_of(standby.pair.standby).store, tip_of(standby.pair.standby)
                is_prefix = (
                    self._descends(tip_of(standby.pair.source), tip) and self._revisions.get(tip) == copy.revision
                )
                standby.has_met_another_history |= not is_prefix

    async def _check(self) -> None:
        self._note_histories()
        await trio.sleep(SETTLE_SECONDS)
        for standby in self._standbys:
            pair, before, standby.tip = standby.pair, standby.tip, tip_of(standby.pair.standby)
            assert self._descends(standby.tip, before), f"a standby discarded {before} without confirmation"
            if standby.is_promoted or not pair.source.running:
                continue
            status = machine_of(pair.standby).standby.status
            is_in_sync = pair.runtime.now_ms() - status.synced_ms < 1000
            is_fenced = self._fenced_for is not None and pair.source is self._first.source
            if is_in_sync:
                assert standby.tip == tip_of(pair.source), "a standby is in sync with a source of another history"
                assert not is_fenced, "a standby is in sync with a source that was fenced for its sibling"
                self.reached["in sync"] += 1
            elif standby.replicator is not None:
                assert status.error, "a standby has stopped replicating and reports no error"
                assert is_fenced or standby.has_met_another_history or not self._has_identity, (
                    f"a standby refuses a source that has all of its data: {status.error}"
                )
                standby.has_seen_fence |= is_fenced
                self.reached["fence reported" if is_fenced else "source refused"] += 1

    async def _repair(self) -> None:
        await start_again(self._first.source)
        for standby in self._standbys:
            await self._follow_sibling(standby)
            self._stop_replicator(standby)
            if standby.is_promoted:
                continue
            with suppress(Diverged), trio.move_on_after(2 * SETTLE_SECONDS):
                await standby.pair.follow()
            if error := machine_of(standby.pair.standby).standby.status.error:
                assert "--discard-local-data" in error, f"no remedy in: {error}"
                await self._discard(standby.pair)
            async with standby.pair.following():
                await standby.pair.source_client.put(f"repaired/{trio.current_time()}", "")

    async def _discard(self, pair: Pair) -> None:
        try:
            await pair.rejoin(may_discard=True)
        except Diverged as error:
            advice = str(error)
        else:
            self.reached["discarded"] += 1
            return
        if found := re.search(r"`trioetcd compaction (\d+)`", advice):
            await pair.source_client.compact(int(found[1]))
            await pair.rejoin(may_discard=True)
            self.reached["compacted and discarded"] += 1
        else:
            assert "`trioetcd standby init`" in advice, f"no remedy in: {advice}"
            await start_from(pair.standby, await save_snapshot(pair.source_client, pair.snapshot), make_standby)
            self.reached["created anew"] += 1


def run_seed(seed: int) -> Counter[str]:
    async def run(folder: Path) -> None:
        random = Random(seed)
        has_identity = random.random() < 0.7
        async with open_pair(folder, random.choice([1, 1, 3]), seed=seed, standby_size=1) as pair:
            with nullcontext(pair) if has_identity else without_identity(pair) as first:
                async with open_sibling(first, seed=seed) as second, background() as nursery:
                    operator = Operator([first, second], nursery, random, has_identity=has_identity)
                    await operator.run()
        reached.update(operator.reached)

    reached: Counter[str] = Counter()
    with tempfile.TemporaryDirectory() as folder:
        simulate(run, Path(folder), seed=seed)
    return reached
