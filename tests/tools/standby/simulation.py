"""Failover to a standby and back, with faults in both clusters and at every step of the commands.

`history.py` checks the invariants as requests are applied. This module drives the clusters, and checks what the clients
and the operators were told.
"""

import tempfile
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import trio

from tests.node.faults import Faults, mend
from tests.tools.standby.history import History
from tests.tools.standby.rig import Pair, machine_of, open_pair, random_write
from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.api.standby import Action
from trioetcd.client import Client, EtcdError, Unavailable
from trioetcd.client.blocks import background
from trioetcd.scheduling.slicing import SliceSize
from trioetcd.storage.changes import Diverged
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember
from trioetcd.testing.simulation import simulate
from trioetcd.tools.standby.fence import unfence
from trioetcd.tools.standby.promotion import PromotionFailed
from trioetcd.tools.standby.replicator import FellBehind
from trioetcd.tools.standby.session import NotStandby

DISK_SECONDS = 0.02
SETTINGS = {
    "disk_seconds": DISK_SECONDS,
    "wal_segment_bytes": 100_000,
    "snapshot_count": 25,
    "snapshot_catchup_entries": 5,
    "slice_size": SliceSize(keys=8, deletions=1),
}
DECISIVE = (
    m.AlarmAction.ACTIVATE,
    m.AlarmAction.DEACTIVATE,
    Action.OPEN,
    Action.DEMOTE,
    Action.INSTALL,
    m.MemberListRequest,
)
Disturb = Callable[[object, Callable[[], Awaitable[Any]]], Awaitable[Any]]


class Disturbed:
    """A client whose requests pass through `disturb`, which also gets a function that sends the request."""

    def __init__(self, client: Client, disturb: Disturb) -> None:
        self._client, self._disturb = client, disturb
        self.watch, self.snapshot = client.watch, client.snapshot

    def at(self, endpoint: str) -> Disturbed:
        return Disturbed(self._client.at(endpoint), self._disturb)

    async def call(self, request: object) -> Any:
        return await self._disturb(request, partial(self._client.call, request))


class Simulation:
    """A subclass can add `tasks`, which run from start to end, and extend `check`.

    `history.clusters[0].model` has the keys of the first source by revision. It is replaced by a failback.
    """

    fails_back = True

    def __init__(self, pair: Pair, history: History, random: Random) -> None:
        self.pair = pair
        self.history = history
        self.random = random
        self._numbers = count()
        self._acknowledged: dict[bytes, tuple[MemoryCluster, int]] = {}
        self._faults = {cluster: Faults(cluster, random) for cluster in (pair.source, pair.standby)}
        self._records = dict(zip(self._faults, history.clusters, strict=True))
        self._chaos: trio.Nursery | None = None  # runs the faults; None while the clusters are healthy

    def tasks(self) -> list[Callable[[], Awaitable[None]]]:
        return [partial(task, cluster) for task in (self._write, self._churn, self._read) for cluster in self._faults]

    async def run(self) -> None:
        async with background() as nursery:
            for task in self.tasks():
                nursery.start_soon(task)
            await self._fail_over(self.pair)
            if self.fails_back:
                await self._fail_over(self.pair.reversed(), must_rejoin=True)
        await self.check()

    async def check(self) -> None:
        for cluster in self._faults:
            await cluster.wait_converged()

    async def _fail_over(self, pair: Pair, *, must_rejoin: bool = False) -> None:
        """Replicate and promote: first under constant faults, then with faults only at requests, then with none."""
        is_forced, is_joined = self.random.random() < 0.4, trio.Event()
        async with background() as nursery:
            nursery.start_soon(self._follow, pair, is_joined, must_rejoin)
            async with self._with_faults() as chaos:
                for cluster in self._faults:
                    chaos.start_soon(self._inject_faults, cluster)
                await trio.sleep(self.random.uniform(2, 10))
                for _ in range(2):
                    chaos.start_soon(self._operate, pair, is_joined, is_forced)
                with trio.move_on_after(15):
                    await self._records[pair.standby].opened.park()
            with trio.fail_after(300):
                await is_joined.wait()
                async with self._with_faults():
                    await self._promote_until_done(pair, range(3))
                await self._promote_until_done(pair, count())
        await trio.sleep(2)  # for writes in flight
        await pair.standby.wait_converged()
        self._check_acknowledged(pair)

    @asynccontextmanager
    async def _with_faults(self) -> AsyncIterator[trio.Nursery]:
        async with background() as self._chaos:
            yield self._chaos
            await trio.sleep(2)  # for rollbacks and late requests
            self._chaos = None
        for cluster in self._faults:
            await mend(cluster, DISK_SECONDS)

    async def _promote_until_done(self, pair: Pair, attempts: Iterable[int]) -> None:
        record = self._records[pair.standby]
        for attempt in attempts:
            if attempt % 2 and record.is_standby:
                await trio.sleep(12)  # lets the replicator take over and resync
            if not record.is_standby:
                return
            await self._promote(pair)

    def _check_acknowledged(self, pair: Pair) -> None:
        promoted, record = machine_of(pair.standby), self._records[pair.standby]
        assert self._acknowledged
        for key, (cluster, revision) in [*self._acknowledged.items()]:
            if record.was_forced and cluster is pair.source and revision > record.promoted_revision:
                del self._acknowledged[key]
            else:
                assert getattr(promoted.store.get(key), "mod_revision", None) == revision, (
                    f"the promoted standby lost the acknowledged write to key {key!r}"
                )

    # -- clients

    def _is_lost(self, cluster: MemoryCluster) -> bool:
        """Clients leave a cluster that was written off once the other one is promoted."""
        return self._records[cluster].is_written_off and all(one.is_writable for one in self.history.clusters)

    async def _write(self, cluster: MemoryCluster) -> None:
        while True:
            key = b"unique/%d" % next(self._numbers)
            with suppress(EtcdError), trio.move_on_after(2):
                if not self._is_lost(cluster):
                    self._acknowledged[key] = cluster, (await cluster.client.put(key, key)).header.revision
            await trio.sleep(self.random.uniform(0, 1))

    async def _read(self, cluster: MemoryCluster) -> None:
        """A cluster that is not writable may refuse reads, but a standby must never serve a stale one."""
        while True:
            record = self._records[cluster]
            was_standby = not (record.is_writable or record.fences)
            newest = max((revision for _, revision in self._acknowledged.values()), default=0)
            with suppress(EtcdError), trio.move_on_after(2):
                revision = (await cluster.client.get("first")).header.revision
                assert revision >= newest or not was_standby, "a standby served a stale read"
            await trio.sleep(1)

    async def _churn(self, cluster: MemoryCluster) -> None:
        while True:
            with suppress(EtcdError), trio.move_on_after(2):
                if not self._is_lost(cluster):
                    await random_write(cluster.client, self.random)
                    if self.random.random() < 0.04:  # often past the standby, which then needs a resync
                        await cluster.client.compact(self._records[cluster].model.revision - self.random.randrange(8))
            await trio.sleep(self.random.uniform(0, 1))

    # -- faults

    async def _inject_faults(self, cluster: MemoryCluster) -> None:
        while True:
            await trio.sleep(self.random.uniform(0, 6))
            await self._inject_fault(cluster)

    async def _inject_fault(self, cluster: MemoryCluster) -> None:
        faults, random = self._faults[cluster], self.random

        async def cut_off_clients(member: MemoryMember) -> None:
            """Delay either requests or responses, so that callers cannot know their outcome."""
            await faults.cut([("client", member.name)[:: random.choice([1, -1])]])

        kinds = (
            *(faults.kill, faults.kill_all, faults.kill_during_io, faults.stop, faults.fail_sync, faults.fill_disk),
            *(faults.isolate, faults.cut_one_way, faults.stall, cut_off_clients, cut_off_clients),
        )
        await random.choice(kinds)(random.choice(cluster.members))

    def _disturbed(self, pair: Pair, sent: list[object] | None = None) -> Pair:
        """Return the pair for one command. Any of its requests may meet a fault, and the decisive ones often do."""

        cut_off_until = dict.fromkeys(self._faults, 0.0)

        async def disturb(cluster: MemoryCluster, request: object, send: Callable[[], Awaitable[Any]]) -> Any:
            if sent is not None:
                sent.append(request)
            if self._chaos is not None and trio.current_time() < cut_off_until[cluster]:
                await trio.sleep(0.5)
                raise Unavailable(Code.UNAVAILABLE, "no route to the cluster")
            is_decisive = any(getattr(request, "action", type(request)) is one for one in DECISIVE)
            if self._chaos is None or self.random.random() > (0.4 if is_decisive else 0.004):
                return await send()
            match self.random.choice(["machine", "late request", "lost response"]):
                case "machine":
                    self._chaos.start_soon(self._inject_fault, cluster)
                    return await send()
                case "late request":
                    self._chaos.start_soon(_send_late, send, self.random.choice([0.5, 3, 6]))
                case _:
                    await send()
            cut_off_until[cluster] = trio.current_time() + self.random.choice([0, 5])  # longer than a promotion's pause
            raise Unavailable(Code.UNAVAILABLE, "the connection broke")

        return pair._replace(
            source_client=Disturbed(pair.source_client, partial(disturb, pair.source)),
            standby_client=Disturbed(pair.standby_client, partial(disturb, pair.standby)),
        )

    # -- operators

    async def _follow(self, pair: Pair, is_joined: trio.Event, must_rejoin: bool) -> None:
        while must_rejoin:
            with suppress(EtcdError), trio.move_on_after(self.random.choice([1, 60, 60])):
                await self._rejoin(pair)
                must_rejoin = False
            await trio.sleep(1)
        is_joined.set()
        while True:
            with trio.move_on_after(self.random.uniform(2, 30)):
                await self._disturbed(pair).follow()
                return
            await trio.sleep(self.random.choice([0, 5]))

    async def _rejoin(self, pair: Pair) -> None:
        """Confirmation must be needed exactly if the former source has revisions that were not promoted."""
        own, promoted = self._records[pair.standby].model, self._records[pair.source].promoted_revision
        try:
            await self._disturbed(pair).rejoin()
        except Diverged:
            assert own.revision > promoted, (
                "`standby rejoin` required confirmation although the former source had no unreplicated writes"
            )
            self.history.reached["discarded writes"] += 1
            await self._disturbed(pair).rejoin(may_discard=True)
        else:
            is_confirmed = self.history.reached["discarded writes"]
            assert own.revision == promoted or is_confirmed, (
                "rejoining as a standby discarded unreplicated writes without confirmation"
            )

    async def _operate(self, pair: Pair, is_joined: trio.Event, is_forced: bool) -> None:
        """Start promotions, interrupt some of them, and lift fences without regard for the other operator."""
        await is_joined.wait()
        while True:
            await trio.sleep(self.random.uniform(0, 5))
            with trio.move_on_after(self.random.choice([0.5, 1, 2, 60, 60])):
                await (self._force(pair) if is_forced and self.random.random() < 0.7 else self._promote(pair))
            with suppress(EtcdError, NotStandby):
                await unfence(**self._disturbed(pair).arguments)

    async def _force(self, pair: Pair) -> None:
        """The operator writes the source off if most of it was down, or to promote without the check."""
        record, down = self._records[pair.source], set()

        async def watch_members() -> None:
            while True:
                down.update(member for member in pair.source.members if not member.is_running)
                record.is_written_off |= 2 * len(down) > len(pair.source.members)
                await trio.sleep(DISK_SECONDS / 2)

        if not self._records[pair.standby].has_synced:  # a former source may still have its own data
            return
        skips_check = self.random.random() < 0.15
        record.is_written_off |= skips_check
        async with background() as nursery:
            nursery.start_soon(watch_members)
            with suppress(PromotionFailed, EtcdError, NotStandby):
                await self._disturbed(pair).force(**{"source": None} if skips_check else {})

    async def _promote(self, pair: Pair) -> None:
        sent: list[Any] = []
        try:
            await self._disturbed(pair, sent).promote(switch=self._switch, pause_seconds_max=4)
        except PromotionFailed as error:
            if not isinstance(error.__cause__, EtcdError | NotStandby | PromotionFailed | FellBehind):
                raise
            self.history.reached["failed promotion"] += 1
            if "fence was lifted" in str(error):
                self.history.reported_lifted |= {one.memberID for one in sent if isinstance(one, m.AlarmRequest)}
                self.history.check_fences()

    async def _switch(self) -> None:
        if self._chaos is not None and self.random.random() < 0.3:
            raise PromotionFailed("the switch failed")
        await trio.sleep(self.random.choice([0.01, 2]))


async def _send_late(send: Callable[[], Awaitable[Any]], seconds: float) -> None:
    await trio.sleep(seconds)
    with suppress(EtcdError):
        await send()


def run_seed(seed: int, kind: type[Simulation] = Simulation) -> Counter[str]:
    """Run one simulation, and return how often it reached each notable state."""

    async def run(folder: Path) -> None:
        async with open_pair(folder, 3, seed=seed, **SETTINGS) as pair:
            await kind(pair, history, Random(seed)).run()
        history.reached["virtual seconds"] = round(trio.current_time())

    history = History()
    with tempfile.TemporaryDirectory() as folder, history.attached():
        simulate(run, Path(folder), seed=seed)
    return history.reached
