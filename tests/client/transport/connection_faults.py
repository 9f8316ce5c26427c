"""Enumerates faults of a member against fates of new connections, on virtual time, with scripted members A, B and C.

In each cell, a client holds a lease of 10 s and a watch. Unless its load is `idle`, it also makes a call every 0.75 s,
with a deadline of about 2 s. The fault strikes member A, to which the first connection leads.

`python -m tests.client.transport.connection_faults WORD...` prints the results of the cells that have all those
words. With `--record`, it stores the results of earlier releases, which is necessary after any change to this module.
"""

import itertools
import json
import math
import subprocess
import sys
import tempfile
from base64 import b64encode
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from random import Random
from typing import NamedTuple

import trio
from trio.testing import memory_stream_pair

from tests.client.fake_cluster import JSON, Call
from tests.client.fake_grpc import GrpcServer
from trioetcd.api import json_codec
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.client import EtcdError, LeaseLost, connect
from trioetcd.net.http11 import ClientGone, ServerConnection
from trioetcd.testing.simulation import simulate

RECORD = Path(__file__).with_name("connection_faults.json")
RELEASES = ("0.7.0", "0.8.0")

ROUTES = {
    "single": "The only endpoint is member A.",
    "rotate": "A balancer takes the members in turn.",
    "healthy": "A balancer sends new connections to B once the fault has begun.",
    "again": "The same, but it chooses A once more.",
    "three": "Each member is an endpoint.",
}
HARMLESS = {
    "slowcall": "One write takes 3 s.",
    "error": "One write fails with a timeout.",
    "pause": "The member stops for 3 s.",
    "overload": "For 20 s, every member takes 2.2 s for a write and 1.2 s for any other call.",
}
LASTING = {
    "frozen": "The member stops for good.",
    "relapse": "The same, after 40 s in which every eighth write was slow.",
    "mute": "It responds only to handshakes and pings, as nginx does in front of a frozen member.",
    "proxy": "The same, but it lists itself as a member, as a gRPC proxy does that has lost the cluster.",
    "cutoff": "It has lost its peers, and notices that after 1.5 s.",
    "slowdisk": "It applies nothing, but still renews leases.",
    "norenew": "Only its renewals hang.",
    "blackhole": "It is healthy, but the existing connections lose all packets.",
}
FATES = {
    "ok": "New connections work.",
    "refused": "They are refused.",
    "hang": "They never open.",
    "hangup": "They are closed immediately.",
    "503": "A proxy responds to each request with this status.",
    "403": "A proxy responds to each request with this status, as after a client's certificate has expired.",
    "limit": "A limit on connections leaves them no place until an old one closes. Renewals need none.",
    "slow": "They take 3 s to open.",
}
LOADS = {
    "idle": "No calls.",
    "calls": "One call at a time.",
    "pooled": "The same, but earlier calls have left several idle JSON connections.",
}
AUTHS = {
    "open": "Auth is disabled.",
    "token": "Each request needs a token.",
    "stale": "The same, and the first token expires when the fault begins.",
}
_GONE = (trio.BrokenResourceError, trio.ClosedResourceError, ClientGone)
_RESPONSES = {"put": m.PutResponse, "range": m.RangeResponse, "revoke": m.LeaseRevokeResponse}
now = trio.current_time


class Cell(NamedTuple):
    wire: str
    route: str
    fault: str
    fate: str
    load: str
    auth: str

    def __str__(self) -> str:
        return " ".join(self)


def _is_wanted(cell: Cell) -> bool:
    """Leave out the combinations that add nothing."""
    wire, route, fault, fate, load, auth = cell
    if load == "pooled" and (wire == "grpc" or route in ("healthy", "again")):
        return False
    if auth != "open":
        is_typical = fault in ("slowcall", "overload", "frozen", "cutoff", "blackhole") and route != "again"
        return is_typical and fate in ("ok", "limit") and load != "pooled" and _is_wanted(cell._replace(auth="open"))
    if fault in HARMLESS:
        if load == "idle":
            return fault == "pause" and route == "single"
        return route in ("single", "rotate") or (route == "three" and fate in ("ok", "503"))
    if fault == "relapse":
        return fate == "ok" and load == "calls" and route != "single"
    return fate == "ok" or (fate == "limit" and load == "calls" and route in ("single", "rotate"))


CELLS = [
    *filter(
        _is_wanted,
        itertools.starmap(Cell, itertools.product(("grpc", "json"), ROUTES, HARMLESS | LASTING, FATES, LOADS, AUTHS)),
    )
]


@dataclass
class Result:
    is_lease_lost: bool = False
    failed_calls: int = 0
    slowest_seconds: float = 0
    """The duration of the slowest call that succeeded."""
    watch_lag_seconds: float | None = None
    """The delay of an event 4 s into the fault, or None if it never arrived."""
    watch_moves: int = -1
    repeated_writes: int = 0
    blind_writes: int = 0
    """Those sent on a connection that has been silent since the start of a call to its member that timed out."""
    dials: int = 0
    connections_max: int = 0
    renewals_max: int = 0
    leaked_connections: int = 0


class _ClientEnd(trio.abc.Stream):
    """Observes what the client does with a connection."""

    def __init__(self, world: _World, member: str, stream: trio.abc.Stream) -> None:
        self._world, self._member, self._stream = world, member, stream
        self._heard_at = -math.inf
        world.connections.add(self)
        world.result.connections_max = max(world.result.connections_max, len(world.connections))

    async def send_all(self, data: bytes) -> None:
        world = self._world
        if world.key in bytes(data) or b64encode(world.key) in bytes(data):
            world.called = self._member
            world.result.blind_writes += world.is_write and self._heard_at < world.suspected_at[self._member]
        await self._stream.send_all(data)

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        data = await self._stream.receive_some(max_bytes)
        self._heard_at = now()
        return data

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        self._world.connections.discard(self)
        await self._stream.aclose()


class _MemberEnd(trio.abc.Stream):
    """A connection that stops while its member does."""

    def __init__(self, world: _World, member: str, stream: trio.abc.Stream, fate: str) -> None:
        self._world, self.member, self._stream, self.fate = world, member, stream, fate
        self._is_old = not world.has_begun

    async def _wait_running(self) -> None:
        fault = self._world.fault_of(self.member)
        if fault in ("frozen", "relapse") or (fault == "blackhole" and self._is_old):
            await trio.sleep_forever()
        if fault == "pause" and now() < self._world.begins_at + 3:
            await trio.sleep_until(self._world.begins_at + 3)

    async def send_all(self, data: bytes) -> None:
        await self._wait_running()
        await self._stream.send_all(data)

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        data = await self._stream.receive_some(max_bytes)
        await trio.sleep(0.001)
        await self._wait_running()
        return data

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        await self._stream.aclose()


class _World:
    """The members, and the route to them."""

    def __init__(self, cell: Cell, nursery: trio.Nursery) -> None:
        self.cell, self._nursery, self.result = cell, nursery, Result()
        self.begins_at = 45.2 if cell.fault == "relapse" else 5.2
        self.ends_at = self.begins_at + 21.8
        # Under a limit, regular events keep the watch's connection busy, so that it holds its place.
        self.event_times = [n + 0.1 for n in range(1, 27)] if cell.fate == "limit" else [self.begins_at + 4]
        self.connections: set[_ClientEnd] = set()
        self.key, self.is_write, self.called = b"no call yet", False, ""  # of the current call
        self.suspected_at = dict.fromkeys(("", "A", "B", "C"), -math.inf)
        self._rotation = itertools.cycle("ABC")
        self._places: dict[str, set[_MemberEnd]] = {member: set() for member in "ABC"}
        self._written: set[bytes] = set()
        self._renewals = 0
        self._has_struck = False

    @property
    def has_begun(self) -> bool:
        return now() >= self.begins_at

    def fault_of(self, member: str) -> str | None:
        return self.cell.fault if self.has_begun and (member == "A" or self.cell.fault == "overload") else None

    async def dial(self, endpoint) -> trio.abc.Stream:
        await trio.sleep(0.001)
        self.result.dials += self.has_begun
        member = {
            "single": "A",
            "rotate": next(self._rotation),
            "healthy": "B" if self.has_begun else "A",
            "again": "B" if self.result.dials > 1 else "A",
            "three": endpoint.host.upper(),
        }[self.cell.route]
        fate = self.cell.fate if self.has_begun else "ok"
        if fate == "refused":
            raise ConnectionRefusedError(111, "connection refused")
        await trio.sleep({"hang": math.inf, "slow": 3}.get(fate, 0))
        ours, theirs = memory_stream_pair()
        if fate == "hangup":
            await theirs.send_eof()
        else:
            self._nursery.start_soon(self._serve, _MemberEnd(self, member, theirs, fate))
        return _ClientEnd(self, member, ours)

    async def _serve(self, end: _MemberEnd) -> None:
        with suppress(*_GONE):
            if self.cell.wire == "grpc":
                await GrpcServer(end.member, end, lambda call: self._handle(call, end)).run()
            else:
                connection = ServerConnection(end)
                while (request := await connection.next_request()) is not None:
                    if request.path == "/version":
                        await connection.respond(int(end.fate) if end.fate.isdigit() else 200, JSON, b"{}")
                    else:
                        await self._handle(Call(end.member, connection, request), end)
        self._places[end.member].discard(end)

    async def _handle(self, call, end: _MemberEnd) -> None:
        kind, fault = call.path.rsplit("/", 1)[1], self.fault_of(end.member)
        key = (await call.read(m.PutRequest)).key if kind == "put" else b""
        if end.fate.isdigit():
            await call.respond(int(end.fate), b"no server")
        elif fault == "proxy" and kind == "list":
            await call.answer(m.MemberListResponse(header=self._header("A"), members=[m.Member(name="proxy")]))
        elif fault in ("mute", "proxy"):
            self._count_write(key)
            await self._hang(call, kind, math.inf)
        elif (refusal := self._refusal(call, kind, end)) is not None:
            await call.refuse(ApiError.of(refusal))
        elif kind == "watch":
            await self._watch(call, end.member)
        else:
            self._count_write(key)
            await self._execute(call, kind, fault)

    def _count_write(self, key: bytes) -> None:
        self.result.repeated_writes += key in self._written
        self._written |= {key} - {b""}

    def _refusal(self, call, kind: str, end: _MemberEnd) -> ErrorKind | None:
        has_noticed = self.fault_of(end.member) == "cutoff" and now() >= self.begins_at + 1.5
        if has_noticed and b"grpc-metadata-hasleader" in call.headers:
            return ErrorKind.NO_LEADER
        if self.cell.auth != "open" and kind != "authenticate":
            if (token := call.headers.get(b"authorization")) is None:
                return ErrorKind.USER_EMPTY
            if token != self._token().encode():
                return ErrorKind.INVALID_AUTH_TOKEN
        if kind in ("keepalive", "authenticate"):
            return None
        places, places_max = self._places[end.member], 1 if self.cell.wire == "grpc" else 2
        if not (self.cell.fate == "limit" and self.has_begun and len(places) >= places_max):
            places.add(end)
        return None if end in places else ErrorKind.REQUEST_TOO_MANY_REQUESTS

    async def _hang(self, call, kind: str, seconds: float) -> None:
        self._renewals += kind == "keepalive"
        self.result.renewals_max = max(self.result.renewals_max, self._renewals)
        try:
            with trio.move_on_after(seconds):
                if self.cell.wire == "json" and kind != "put":
                    await call.read(m.StatusRequest)  # a disconnection is only noticed after the body
                await call.wait_disconnect()
                return
        finally:
            self._renewals -= kind == "keepalive"
        await call.refuse(ApiError.of(ErrorKind.TIMEOUT))

    async def _execute(self, call, kind: str, fault: str | None) -> None:
        if fault in ("cutoff", "norenew" if kind == "keepalive" else "slowdisk"):
            return await self._hang(call, kind, 7)
        if fault == "overload" and now() < self.begins_at + 20:
            await trio.sleep(2.2 if kind == "put" else 1.2)
        if kind == "put" and fault in ("slowcall", "error") and not self._has_struck:
            self._has_struck = True
            if fault == "error":
                return await call.refuse(ApiError.of(ErrorKind.TIMEOUT))
            await trio.sleep(3)
        is_early = now() < self.begins_at - 3
        if kind == "put" and self.cell.fault == "relapse" and is_early and len(self._written) % 8 == 0:
            await trio.sleep(3)
        return await self._answer(call, kind)

    async def _answer(self, call, kind: str) -> None:
        header = self._header(call.member)
        if kind == "keepalive":
            renewed = m.LeaseKeepAliveResponse(header=header, ID=1, TTL=10)
            is_line = self.cell.wire == "json"
            line = json_codec.encode_stream_result(json_codec.encode(renewed))
            await (call.respond(200, line) if is_line else call.answer(renewed))
        elif kind == "grant":
            await call.answer(m.LeaseGrantResponse(header=header, ID=1, TTL=10))
        elif kind == "authenticate":
            await call.answer(m.AuthenticateResponse(header=header, token=self._token()))
        elif kind == "list":
            await call.answer(m.MemberListResponse(header=header, members=[m.Member(ID=ord(one)) for one in "ABC"]))
        else:
            await call.answer(_RESPONSES[kind](header=header))

    def _token(self) -> str:
        return "second" if self.cell.auth == "stale" and self.has_begun else "first"

    def _header(self, member: str) -> m.ResponseHeader:
        revision = 1 + sum(at <= now() for at in self.event_times)
        return m.ResponseHeader(cluster_id=1, member_id=ord(member), revision=revision, raft_term=1)

    async def _watch(self, call, member: str) -> None:
        async def send_events() -> None:
            with suppress(*_GONE):
                await call.tell(m.WatchResponse(header=self._header(member), created=True))
                for revision, at in enumerate(self.event_times, 2):
                    if is_stuck and at >= self.begins_at:
                        break
                    if revision >= (request.start_revision or 2):
                        await trio.sleep_until(at)
                        event = m.Event(kv=m.KeyValue(key=b"k", mod_revision=revision))
                        await call.tell(m.WatchResponse(header=self._header(member), events=[event]))
                if is_stuck and self.cell.fault == "cutoff":
                    await trio.sleep_until(self.begins_at + 4)
                    await call.fail(ApiError.of(ErrorKind.NO_LEADER))

        is_stuck = member == "A" and self.cell.fault in ("cutoff", "slowdisk", "mute", "proxy")
        self.result.watch_moves += 1
        request = await call.begin()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send_events)
            with suppress(*_GONE):
                await call.wait_disconnect()
            nursery.cancel_scope.cancel()
        if self.cell.wire == "json":
            raise trio.ClosedResourceError


async def _hold_lease(client, world: _World) -> None:
    try:
        async with client.lease(10):
            await trio.sleep_forever()
    except LeaseLost:
        world.result.is_lease_lost = True


async def _follow(client, world: _World) -> None:
    await trio.sleep(0.1)
    times = [at for at in world.event_times if at <= world.begins_at + 4]
    with suppress(EtcdError):
        async with client.watch("k") as watch:
            async for event in watch:
                if event.kv.mod_revision == 1 + len(times):
                    world.result.watch_lag_seconds = round(now() - times[-1], 1)


async def _call(client, world: _World) -> None:
    await trio.sleep(0.25)
    async with trio.open_nursery() as nursery:
        for _ in range(6 if world.cell.load == "pooled" else 0):
            nursery.start_soon(client.get, "k")
    for number in itertools.count():
        world.key, world.is_write, world.called = b"call %04d" % number, number % 3 != 2, ""
        started_at, has_failed = now(), True
        with trio.move_on_after(2.05) as deadline, suppress(EtcdError):
            await (client.put if world.is_write else client.get)(world.key)
            has_failed = False
        if deadline.cancelled_caught:
            world.suspected_at[world.called] = started_at
        if world.has_begun and has_failed:
            world.result.failed_calls += 1
        elif world.has_begun:
            world.result.slowest_seconds = max(world.result.slowest_seconds, round(now() - started_at, 2))
        await trio.sleep_until(started_at + 0.75)


async def _run(cell: Cell) -> Result:
    async with trio.open_nursery() as members:
        world = _World(cell, members)
        async with (
            connect(
                "a:1,b:1,c:1" if cell.route == "three" else "a:1",
                open_stream=world.dial,
                transport=cell.wire,
                credentials=None if cell.auth == "open" else ("user", "password"),
                random=Random(1),
            ) as client,
            trio.open_nursery() as work,
        ):
            for task in (_hold_lease, _follow) if cell.load == "idle" else (_hold_lease, _follow, _call):
                work.start_soon(task, client, world)
            await trio.sleep_until(world.ends_at)
            work.cancel_scope.cancel()
        world.result.leaked_connections = len(world.connections)
        members.cancel_scope.cancel()
    return world.result


def run(cell: Cell) -> Result:
    return simulate(_run, cell, seed=1)


def score(result: Result) -> list[int]:
    """Return the lost leases, the failed calls and the stuck watches, by which releases are compared."""
    return [int(result.is_lease_lost), result.failed_calls, int(result.watch_lag_seconds is None)]


def _record() -> None:
    from tests.harness.releases import extract_earlier_version  # the harness needs the current release

    script = (
        "import json, sys; sys.path.insert(0, sys.argv[1]); from tests.client.transport.connection_faults import *;"
        "print(json.dumps([score(run(cell)) for cell in CELLS]))"
    )
    columns = []
    for release in RELEASES:
        with tempfile.TemporaryDirectory() as folder:
            tree = extract_earlier_version(Path(folder), release)
            columns.append(json.loads(subprocess.check_output([sys.executable, "-c", script, tree])))
    rows = (f'"{cell}": {json.dumps(scores)}' for cell, *scores in zip(CELLS, *columns, strict=True))
    RECORD.write_text("{\n" + ",\n".join(rows) + "\n}\n")


if __name__ == "__main__":
    if sys.argv[1:] == ["--record"]:
        _record()
    else:
        for one in CELLS:
            if set(sys.argv[1:]) <= set(one):
                print(one, json.dumps(asdict(run(one))), flush=True)  # noqa: T201 # a command
