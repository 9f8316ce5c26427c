"""A source, two standbys and an unrelated cluster, whose state can be saved, restored and summarized."""

from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from copy import deepcopy
from dataclasses import dataclass, field
from itertools import permutations
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import trio

from tests.tools.standby.rig import machine_of, save_snapshot, start_standby
from trioetcd.api import messages as m
from trioetcd.client import Client, EtcdError
from trioetcd.config import Url
from trioetcd.storage.standby.states import TRANSITIONS
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.disk import CrashMode
from trioetcd.testing.member import MemoryMember, open_client

FAMILY = ("source", "a", "b")
ORDERS = (FAMILY, ("source", "b", "a"))
"""The two standbys are interchangeable."""
UNRELATED = "unrelated"
_WAL_SEGMENT_BYTES = 50_000
_SETTINGS = {"heartbeat_interval_ms": 500, "election_timeout_ms": 2500, "wal_segment_bytes": _WAL_SEGMENT_BYTES}


@dataclass
class Facts:
    """What the operator and the clients have seen. The product's own records are not consulted for these."""

    acknowledged: set[bytes] = field(default_factory=set)
    sources: dict[str, str] = field(default_factory=lambda: {"a": "source", "b": "source"})
    warned: set[str] = field(default_factory=set)
    """The standbys that reached their source while another cluster had replaced it."""


class Saved(NamedTuple):
    disks: Mapping[MemoryMember, Any]  # of the clusters that are not lost
    contents: Mapping[str, object]
    alarms: Mapping[str, set[int]]
    facts: Facts


class World:
    def __init__(self, clusters: Mapping[str, MemoryCluster]) -> None:
        self.clusters = clusters
        self.facts = Facts()
        self._writes = 0

    @property
    def running(self) -> list[str]:
        return [name for name in FAMILY if self.clusters[name].running]

    def urls(self, name: str) -> list[str]:
        return [member.client_url for member in self.clusters[name].members]

    def connect(self, name: str, urls: Sequence[str] = (), retry_seconds: float = 0.2) -> Any:
        network = self.clusters[name].network
        return open_client(network, urls or self.urls(name), Random(0), retry_seconds=retry_seconds, transport="grpc")

    def keys(self, name: str) -> set[bytes]:
        store = machine_of(self.clusters[name]).store
        return {kv.key for kv in store.range(m.RangeRequest(key=b"\0", range_end=b"\0", keys_only=True)).kvs}

    async def accepts_writes(self, name: str) -> bool:
        """Send a write that leaves no revision behind."""
        try:
            await (await self._leader(name)).delete("absent")
        except EtcdError as error:
            if "corrupt" not in error.message and "is a standby" not in error.message:
                raise
            return False
        return True

    async def writable(self) -> list[str]:
        return [name for name in self.running if await self.accepts_writes(name)]

    async def write(self) -> None:
        for name in await self.writable():
            self._writes += 1
            await (await self._leader(name)).put(key := b"write %d" % self._writes, "")
            self.facts.acknowledged.add(key)

    async def _leader(self, name: str) -> Client:
        return (await self.clusters[name].wait_leader()).client

    async def lose(self, name: str) -> None:
        for member in self.clusters[name].running:
            await member.kill()

    def save(self, names: Collection[str] = FAMILY) -> Saved:
        """Copy the disks. Clusters that are not in `names` will be lost after a restore."""
        names = [name for name in self.running if name in names]
        members = [member for name in names for member in self.clusters[name].members]
        return Saved(
            {one: _copy(one, (one.filesystem, one.engines)) for one in members},
            {name: self._content(name) for name in names},
            {name: self._alarms(name) for name in names},
            deepcopy(self.facts),
        )

    async def restore(self, saved: Saved) -> None:
        self.facts = deepcopy(saved.facts)
        await self._restart(FAMILY, saved)

    async def undo(self, saved: Saved) -> None:
        """Like `restore`, if only commands have run since the state was saved. Avoids restarts, which are slow."""
        self.facts = deepcopy(saved.facts)
        await self._restart([name for name in self.running if self._content(name) != saved.contents[name]], saved)
        for name, wanted in saved.alarms.items():
            for alarm_id in self._alarms(name) ^ wanted:
                action = m.AlarmAction.ACTIVATE if alarm_id in wanted else m.AlarmAction.DEACTIVATE
                await (await self._leader(name)).call(m.AlarmRequest(action, alarm_id, m.AlarmType.CORRUPT))

    async def _restart(self, names: Collection[str], saved: Saved) -> None:
        for name in names:
            await self.lose(name)
        async with trio.open_nursery() as nursery:
            for member, disk in saved.disks.items():
                if member.is_down:
                    member.filesystem, member.engines = _copy(member, disk)
                    member.filesystem.crash(Random(0), CrashMode.KEEP)
                    member.engines.crash(CrashMode.KEEP)
                    nursery.start_soon(member.start)
        for name in sorted(saved.contents.keys() & names):
            await self.accepts_writes(name)  # waits until the cluster has applied its log

    def _content(self, name: str) -> object:
        machine = machine_of(self.clusters[name])
        status, notes = machine.standby.status, machine.standby.notes
        return (
            machine.store.revision,
            status.active,
            status.source_id,
            status.snapshot_chunks,
            notes.state,
            notes.roster,
        )

    def _alarms(self, name: str) -> set[int]:
        return {alarm.memberID for alarm in machine_of(self.clusters[name]).alarms.get()}

    def summary(self, included: Collection[str] = FAMILY, names: Sequence[str] = FAMILY) -> str:
        """Describe all that a command can depend on in the `included` clusters, calling each by its place in `names`.

        Revisions, sessions and random IDs are reduced to their relations, and a phase to the events that it allows.
        """
        machines = {
            name: machine_of(self.clusters[name]) for name in names if name in self.running and name in included
        }
        keys = {name: self.keys(name) for name in machines}
        origins = {machine.read_history().origin >> 32: names.index(name) for name, machine in machines.items()}
        hosts = {url: names.index(name) for name in names for url in self.urls(name)}
        parts: list[object] = []
        for name, machine in machines.items():
            standby, source = machine.standby, self.facts.sources.get(name)
            members = standby.notes.roster.members if standby.notes.roster else ()
            parts += (
                (
                    names.index(name),
                    [event.name for event in TRANSITIONS[standby.state.phase]],
                    standby.state.is_overtaken,
                ),
                (
                    bool(standby.status.promoted_revision),
                    bool(standby.status.source_id),
                    bool(standby.status.snapshot_chunks),
                ),
                sorted({hosts[url] for one in members for url in one.clientURLs}),
                sorted({origins.get(alarm.memberID >> 32, -1) for alarm in machine.alarms.get()}),
                (source and names.index(source), name in self.facts.warned, keys[name] >= self.facts.acknowledged),
            )
        for one, other in permutations(machines, 2):
            parts += (keys[one] <= keys[other], machines[one].store.revision < machines[other].store.compact_revision)
        return repr(parts)


def _copy(member: MemoryMember, disk: object) -> Any:
    return deepcopy(disk, {id(member): member})


@asynccontextmanager
async def open_world(folder: Path, *, has_twins: bool) -> AsyncIterator[World]:
    """Twins are created with the same flags, and so have the same cluster ID."""
    async with AsyncExitStack() as stack:
        clusters = {}
        for seed, name in enumerate((*FAMILY, UNRELATED)):
            size, is_standby = 3 if name == "source" else 1, name in {"a", "b"}
            cluster = MemoryCluster(
                size,
                seed=seed,
                start=not is_standby,
                client_urls=[Url("http", f"10.1.{seed}.{number + 1}", 2379) for number in range(size)],
                initial_cluster_token="twin" if is_standby and has_twins else name,
                **_SETTINGS,
            )
            clusters[name] = await stack.enter_async_context(cluster)
        world = World(clusters)
        await world.write()
        await clusters[UNRELATED].client.put("unrelated", "")
        snapshot = await save_snapshot(clusters["source"].client, folder / "source.snap")
        for name in ("a", "b"):
            await start_standby(clusters[name], snapshot, _WAL_SEGMENT_BYTES)
        await trio.sleep(2)  # the standbys draw their origins
        yield world
