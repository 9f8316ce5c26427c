"""Stories that record what clients see while time passes, to compare `advance` with sleeping.

A story runs on either virtual fixture, because both clients have the same methods and anyio runs on both libraries.
The two runs of a seed draw the same plan, but their latencies and elections differ, because sleeping draws more random
numbers. Each observation therefore states how far its time may differ.
"""

import json
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any, NamedTuple

import anyio
import trio

from trioetcd.api import messages as m
from trioetcd.client import Compacted, EtcdError
from trioetcd.testing.aio_virtual import AioVirtualEtcd
from trioetcd.testing.simulation import simulate
from trioetcd.testing.virtual import VirtualEtcd

SECONDS = 85
PROGRESS_SECONDS = 20
SETTINGS: dict[str, Any] = {
    "compact_when_full": False,  # the story of the quota needs an alarm that only its own compaction ends
    "enable_v2": True,
    "auto_compaction_retention": "30s",
    "grpc_keepalive_interval_seconds": 15,
    "grpc_keepalive_timeout_seconds": 5,
    "watch_progress_notify_interval_seconds": PROGRESS_SECONDS,
    "quota_backend_bytes": 200_000,
}
FAULTS = ("kill", "pause", "partition")
ELECTION_SECONDS = 4
"""How long the plan leaves for an election, and so how far the deadlines that a new leader sets may differ."""
HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0])


class Case(NamedTuple):
    library: str
    latency: float
    seed: int
    story: str = "healthy"

    def __str__(self) -> str:
        return "-".join(map(str, self))


class Sight(NamedTuple):
    value: object
    at: float
    tolerance: float


class Record(NamedTuple):
    sights: dict[str, list[Sight]]
    skipped_seconds: float


def record(case: Case, *, advances: bool) -> Record:
    options = SETTINGS | {"seed": case.seed, "latency": case.latency}
    if case.library == "asyncio":
        etcd = AioVirtualEtcd(**options)
        return etcd.run(_Story(case, etcd, etcd._etcd, etcd.in_trio, advances=advances).run)

    async def run() -> Record:
        async with VirtualEtcd(**options).running() as etcd:
            return await _Story(case, etcd, etcd, lambda function: function(), advances=advances).run()

    return simulate(run, seed=case.seed)


def differences(slept: Record, advanced: Record) -> dict[str, str]:
    """Return the observations that differ, by subject."""
    found = {}
    for subject in slept.sights.keys() | advanced.sights.keys():
        expected, seen = slept.sights.get(subject, []), advanced.sights.get(subject, [])
        if len(expected) != len(seen) or any(
            a.value != b.value or abs(a.at - b.at) > a.tolerance for a, b in zip(expected, seen, strict=True)
        ):
            found[subject] = f"sleeping: {expected}, advancing: {seen}"
    return found


class _Story:
    def __init__(self, case: Case, etcd: Any, inner: VirtualEtcd, in_trio: Any, *, advances: bool) -> None:
        self._case, self._etcd, self._inner, self._in_trio = case, etcd, inner, in_trio
        self._pass_time = etcd.advance if advances else self._sleep
        self._random = Random(case.seed)
        self._sights: dict[str, list[Sight]] = defaultdict(list)
        self._request_tolerance = 0.02 + 20 * case.latency
        # A request that is delayed differently can miss a poll, of which there are two per second.
        self._poll_tolerance = self._request_tolerance + (0.5 if case.latency else 0)
        self._expiry_tolerance = ELECTION_SECONDS if case.story == "faults" else self._poll_tolerance

    async def run(self) -> Record:
        self._leader = await self._etcd.leader()
        self._follower, self._bystander = (number for number in range(3) if number != self._leader)
        await anyio.sleep(6)  # so that a skip can begin at once
        self._began = self._now()
        async with self._etcd.connect(self._bystander) as self._client:
            await (self._fill_the_quota() if self._case.story == "quota" else self._serve_clients())
        return Record(self._sights, self._inner._skipper.skipped_seconds)

    async def _sleep(self, seconds: float) -> None:
        await self._etcd.leader()  # as `advance` does
        await anyio.sleep(seconds)

    def _now(self) -> float:
        return trio.current_time()  # the clock of both libraries

    def _see(self, subject: str, value: object, tolerance: float) -> None:
        self._sights[subject].append(Sight(value, round(self._now() - self._began, 3), tolerance))

    async def _at(self, seconds: float, function: Callable[..., Awaitable[object]], *args: object) -> None:
        await anyio.sleep(self._began + seconds - self._now())
        await function(*args)

    async def _serve_clients(self) -> None:
        """Leases, watches, a lock and silent connections, with or without a fault before and during the `advance`."""
        etcd, client, random = self._etcd, self._client, self._random
        first = (await client.put("old", "1")).header
        await client.put("old", "2")
        second_fault_at = random.uniform(35, 40)

        def moment() -> float:
            """Return a time at which no election can be in progress."""
            return random.choice([random.uniform(14, 34), random.uniform(54, 58)])

        async with etcd.connect() as holder, holder.lock("lock", ttl=45) as lock, anyio.create_task_group() as tasks:
            later = partial(tasks.start_soon, self._at)
            tasks.start_soon(self._watch_keys)
            tasks.start_soon(self._watch_progress)
            for number in range(3):
                later(moment(), self._put, f"key/{number}", random.randint(5, 20))
            later(moment(), self._in_trio, partial(self._expire_v2_key, random.randint(5, 20)))
            later(moment(), self._in_trio, partial(self._stay_silent, "HTTP", b"GET /version HTTP/1.1\r\nHost"))
            later(moment(), self._in_trio, partial(self._stay_silent, "gRPC", HTTP2_PREFACE))
            for seconds in (20, SECONDS - 1):
                later(seconds, self._read_history, first.revision)
            if self._case.story == "faults":
                # One of the two faults hits the leader. After the first, the original leader would be a follower.
                before = self._leader if self._case.seed % 2 else self._follower
                await self._fault(tasks, FAULTS[self._case.seed // 2 % 3], before, at=0)
                later(
                    second_fault_at,
                    partial(self._fault, at=second_fault_at),
                    tasks,
                    random.choice(FAULTS),
                    self._leader,
                )
            await self._pass_time(self._began + SECONDS - self._now())
            last = await client.txn(compare=[lock.guard])
            self._see("lock", last.succeeded, self._expiry_tolerance)
            self._see("election", last.header.raft_term > first.raft_term, self._expiry_tolerance)
            tasks.cancel_scope.cancel()

    async def _fault(self, tasks: Any, kind: str, number: int, *, at: float) -> None:
        etcd = self._etcd
        undo = {"kill": partial(etcd.start, number), "pause": partial(etcd.resume, number), "partition": etcd.heal}
        await getattr(etcd, kind)(number)
        tasks.start_soon(self._at, at + ELECTION_SECONDS, self._put, f"during the fault at {at:.0f}", None)
        if kind == "partition":
            tasks.start_soon(self._at, at + 6, self._ask_for_leader, number)
        tasks.start_soon(self._at, at + 7, undo[kind])

    async def _ask_for_leader(self, number: int) -> None:
        async with self._etcd.connect(number) as client:
            self._see("leader of the isolated member", (await client.status()).leader, self._request_tolerance)

    async def _put(self, key: str, ttl: int | None) -> None:
        outcome = "written"
        try:
            await self._client.put(key, "value", ttl=ttl)
        except EtcdError as error:
            outcome = type(error).__name__
        self._see(f"put {key}", outcome, self._request_tolerance)

    async def _watch_keys(self) -> None:
        async with self._client.watch("key/", prefix=True) as watch:
            async for event in watch:
                self._see(f"watch {event.key.decode()}", event.type, self._expiry_tolerance)

    async def _watch_progress(self) -> None:
        """The interval has a random tenth added, and compactions notify too, so only its upper bound is comparable."""
        async with self._client.watch("unchanged", progress_notify=True) as watch:
            for _ in range(3):
                with anyio.move_on_after(1.1 * PROGRESS_SECONDS + 1) as waiting:
                    await watch.next_response()
                self._see("progress", not waiting.cancelled_caught, SECONDS)

    async def _read_history(self, revision: int) -> None:
        value = "compacted"
        with suppress(Compacted):
            value = (await self._client.get("old", revision=revision)).kvs[0].value
        self._see("history", value, self._request_tolerance)

    async def _send(self, data: bytes) -> trio.abc.Stream:
        stream = await self._inner.cluster.network.dial("client", self._inner.endpoints[self._bystander])
        await stream.send_all(data)
        return stream

    async def _stay_silent(self, protocol: str, data: bytes) -> None:
        """The server times out an unfinished HTTP header, and pings a silent gRPC client before it gives up."""
        async with await self._send(data) as stream:
            with suppress(trio.BrokenResourceError):
                async for _ in stream:
                    pass
        self._see(f"silent {protocol}", "closed", self._poll_tolerance)

    async def _expire_v2_key(self, ttl: int) -> None:
        for request in (f"PUT /v2/keys/key?value=1&ttl={ttl}", "GET /v2/keys/key?wait=true"):
            head = f"{request} HTTP/1.1\r\nHost: etcd\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
            async with await self._send(head.encode()) as stream:
                response = b"".join([data async for data in stream])
            body = json.loads(response[response.index(b"{") : response.rindex(b"}") + 1])
            self._see("v2 key", body["action"], self._poll_tolerance)

    async def _fill_the_quota(self) -> None:
        """Only a monitor disarms the alarm, and it has no deadline: it must notice the compaction."""
        client = self._client

        async def alarms() -> None:
            response = await client.call(m.AlarmRequest(m.AlarmAction.GET))
            self._see("alarm", bool(response.alarms), SECONDS)

        async def free_space() -> None:
            await alarms()
            await client.compact((await client.delete("large")).header.revision)

        with suppress(EtcdError):
            for _ in range(20):
                await client.put("large", bytes(30_000))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._at, 15, free_space)
            await self._pass_time(30)
        await alarms()
