"""A source and a standby cluster in memory, each on its own network."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from copy import deepcopy
from pathlib import Path
from random import Random
from typing import Any, NamedTuple
from unittest.mock import patch

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.api.standby import StandbyRequest
from trioetcd.client import Client, EtcdError, delete_op, put_op
from trioetcd.client.blocks import background
from trioetcd.client.errors import Unimplemented
from trioetcd.log import null_logger
from trioetcd.startup.restore.restore import restore
from trioetcd.storage.engine.transfer import write_pairs
from trioetcd.storage.etcd_files.source import open_source
from trioetcd.storage.etcd_files.state import engine_pairs
from trioetcd.storage.identity.history import NO_HISTORY
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.requests import RaftRequest
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import START_OF_TIME, MemoryMember, open_client
from trioetcd.tools.standby.forced_promotion import force_promotion
from trioetcd.tools.standby.promotion import Promoted, Promotion
from trioetcd.tools.standby.replication import ReplicationLoop
from trioetcd.tools.standby.resync import Rejoined, rejoin
from trioetcd.tools.standby.snapshots import make_standby, read_members
from trioetcd.tools.standby.source import Runtime, Source

WAL_SEGMENT_BYTES = 4_000_000


def simulated_runtime(seed: int = 0) -> Runtime:
    async def run_inline(work: Callable[[], Any]) -> Any:
        await trio.lowlevel.checkpoint()
        return work()

    return Runtime(lambda: START_OF_TIME + trio.current_time(), run_inline, Random(seed), null_logger())


def root_client(cluster: MemoryCluster, password: str = "secret") -> Any:
    urls = [member.client_url for member in cluster.members]
    return open_client(
        cluster.network, urls, Random(0), credentials=("root", password), retry_seconds=5, transport="grpc"
    )


def machine_of(cluster: MemoryCluster) -> StateMachine:
    return max((member.parts.machine for member in cluster.running), key=lambda machine: machine.applied.index)


async def add_user_although_retired(cluster: MemoryCluster, name: str) -> None:
    """A fenced etcd accepts this request from a client."""
    leader = await cluster.wait_leader()
    await leader.parts.proposals.submit(RaftRequest(m.AuthUserAddRequest(name=name)))


def replicated_state(machine: StateMachine) -> object:
    leases = {one.id: (one.ttl_seconds, list(machine.leases.keys_of(one))) for one in machine.leases.all.values()}
    hashed = machine.store.hash_kv()
    compacted = max(hashed.compact_revision, 1)  # a compaction at revision 1 removes nothing, so it is not copied
    return (hashed.hash, hashed.revision, compacted), leases, machine.auth.digest_items()


async def save_snapshot(client: Client, path: Path) -> Path:
    with path.open("wb") as file:
        await Source(client, simulated_runtime()).download(file)
    return path


async def start_from(
    cluster: MemoryCluster,
    snapshot: Path,
    finish: Callable[[StateMachine], None],
    wal_segment_bytes: int = WAL_SEGMENT_BYTES,
) -> None:
    """Replace every member's data with a snapshot, and start the cluster."""
    for member in cluster.members:
        if member.is_running:
            await member.stop()
        member.wipe()
        with open_source(snapshot) as source:
            restore(
                write_pairs(engine_pairs(source.database)),
                config=member.config,
                filesystem=member.filesystem,
                engine_folder=member.engines,
                log=null_logger(),
                wal_segment_bytes=wal_segment_bytes,
                replay=finish,
            )
    await cluster.start_all()
    await cluster.wait_leader()


async def start_standby(cluster: MemoryCluster, snapshot: Path, wal_segment_bytes: int = WAL_SEGMENT_BYTES) -> None:
    await start_from(cluster, snapshot, lambda new: make_standby(new, read_members(snapshot)), wal_segment_bytes)


class Intercepted:
    """A client that passes requests of one type, or with one action, to `handle` instead of sending them."""

    def __init__(self, client: Any, kind: object, handle: Callable[[Any], Awaitable[object]]) -> None:
        self._client, self._kind, self._handle = client, kind, handle

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    def at(self, endpoint: str) -> Intercepted:
        return Intercepted(self._client.at(endpoint), self._kind, self._handle)

    async def call(self, request: object) -> object:
        is_match = type(request) is self._kind or getattr(request, "action", None) is self._kind
        return await (self._handle if is_match else self._client.call)(request)


class Pair(NamedTuple):
    source: MemoryCluster
    standby: MemoryCluster
    source_client: Client
    standby_client: Client
    snapshot: Path
    runtime: Runtime

    @property
    def arguments(self) -> dict[str, Any]:
        return {"source": self.source_client, "standby": self.standby_client, "runtime": self.runtime}

    async def follow(self, **options: Any) -> None:
        await ReplicationLoop(hash_seconds=5, **self.arguments | options).run()

    @asynccontextmanager
    async def following(self, **options: Any) -> AsyncIterator[None]:
        """Replicate during the block, and then until the clusters are equal."""
        async with background() as nursery:
            nursery.start_soon(lambda: self.follow(**options))
            yield
            await self.wait_equal()

    async def wait_equal(self) -> None:
        with trio.fail_after(30):
            while True:
                await trio.sleep(0.5)
                if replicated_state(machine_of(self.source)) == replicated_state(machine_of(self.standby)):
                    return

    @property
    def _promotion_arguments(self) -> dict[str, Any]:
        return self.arguments | {"source_endpoints": [member.client_url for member in self.source.members]}

    async def promote(self, **options: Any) -> Promoted:
        return await Promotion(**self._promotion_arguments | options).run()

    async def rejoin(self, *, may_discard: bool = False) -> Rejoined:
        return await rejoin(may_discard=may_discard, **self.arguments)

    def reversed(self) -> Pair:
        return Pair(self.standby, self.source, self.standby_client, self.source_client, self.snapshot, self.runtime)

    async def force(self, **options: Any) -> Any:
        return await force_promotion(bump=1000, **self._promotion_arguments | options)


async def writable(pair: Pair) -> list[str]:
    names = []
    for name, client in (("source", pair.source_client), ("standby", pair.standby_client)):
        try:
            await client.put("probe", "v")
            names.append(name)
        except EtcdError as error:
            if "corrupt" not in error.message and "is a standby" not in error.message:
                raise
    return names


@asynccontextmanager
async def open_pair(
    folder: Path,
    size: int = 1,
    *,
    seed: int = 0,
    standby_size: int = 0,
    standby_settings: dict[str, Any] | None = None,
    **settings: Any,
) -> AsyncIterator[Pair]:
    standby_settings = settings | {"initial_cluster_token": "standby"} | (standby_settings or {})
    async with (
        MemoryCluster(size, seed=seed, bcrypt_cost=4, **settings) as source,
        MemoryCluster(standby_size or size, seed=seed + 1, start=False, **standby_settings) as standby,
        root_client(source) as source_client,
        root_client(standby) as standby_client,
    ):
        await source_client.put("first", "1")
        snapshot = await save_snapshot(source_client, folder / "source.snap")
        await start_standby(standby, snapshot, settings.get("wal_segment_bytes", WAL_SEGMENT_BYTES))
        yield Pair(source, standby, source_client, standby_client, snapshot, simulated_runtime(seed))


@asynccontextmanager
async def open_sibling(pair: Pair, *, seed: int = 0, is_twin: bool = False) -> AsyncIterator[Pair]:
    """Create a second standby from the same snapshot. A twin has the first one's flags, and so its cluster ID."""
    async with (
        MemoryCluster(
            1, seed=seed + 2, start=False, initial_cluster_token="standby" if is_twin else "sibling"
        ) as standby,
        root_client(standby) as client,
    ):
        await start_standby(standby, pair.snapshot)
        yield pair._replace(standby=standby, standby_client=client)


@contextmanager
def without_identity(pair: Pair) -> Iterator[Pair]:
    """Make the source look like etcd: it has no Standby RPC, and snapshots show no history."""

    async def refuse(_: object) -> None:
        raise Unimplemented(Code.UNIMPLEMENTED, "unknown service trioetcdpb.Standby")

    with patch("trioetcd.tools.standby.snapshots.history_of", lambda _: NO_HISTORY):
        yield pair._replace(source_client=Intercepted(pair.source_client, StandbyRequest, refuse))


async def stop_all(cluster: MemoryCluster) -> None:
    for member in cluster.running:
        await member.stop()


async def start_again(cluster: MemoryCluster) -> None:
    await cluster.start_all()
    await cluster.wait_leader()
    await trio.sleep(3)  # clients notice that their connections have closed


async def wipe(cluster: MemoryCluster) -> None:
    await stop_all(cluster)
    for member in cluster.members:
        member.wipe()
    await start_again(cluster)


async def copy_disks(cluster: MemoryCluster) -> Callable[[], Awaitable[None]]:
    """Copy the members' disks, as a snapshot of their machines does. Return a function that rolls them back."""

    def copy_of(member: MemoryMember, disk: object) -> Any:
        return deepcopy(disk, {id(member): member})

    async def roll_back() -> None:
        await stop_all(cluster)
        for member, disk in disks.items():
            member.filesystem, member.engines = copy_of(member, disk)
        await start_again(cluster)

    await stop_all(cluster)
    disks = {one: copy_of(one, (one.filesystem, one.engines)) for one in cluster.members}
    await start_again(cluster)
    return roll_back


async def enable_auth(client: Client) -> None:
    await client.call(m.AuthUserAddRequest(name="root", password="secret"))
    await client.call(m.AuthUserGrantRoleRequest(user="root", role="root"))
    await client.call(m.AuthEnableRequest())


async def write_and_compact(client: Client, count: int = 2) -> None:
    for number in range(count):
        revision = (await client.put("later", str(number))).header.revision
    await client.compact(revision)


async def random_write(client: Client, random: Random) -> None:
    """Change keys under `k/` in one of the ways that produce a revision. Values are empty or unique. It may fail."""
    one, other = (f"k/{number}" for number in random.sample(range(12), 2))
    with suppress(EtcdError):
        match random.randrange(6):
            case 0:
                await client.delete(min(one, other), range_end=max(one, other))
            case 1:
                nested = m.RequestOp(request_txn=m.TxnRequest(success=[delete_op(other)]))
                await client.txn(success=[put_op(one, random.randbytes(8)), nested])
            case 2:
                lease = (await client.lease_grant(random.choice([2, 5, 500]))).ID
                await client.txn(success=[put_op(key, random.randbytes(8), lease=lease) for key in (one, other)])
                if random.random() < 0.3:
                    await client.lease_revoke(lease)
            case _:
                await client.put(one, random.randbytes(random.choice([0, 8, 20])))
