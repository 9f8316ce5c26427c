"""Sends the same random watches, leases and auth changes through the proxy and to a member, and compares the results.

Both routes lead to one member. Reads and watches take both routes; each write takes one of them, chosen at random.
"""

from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import replace
from random import Random
from typing import Any, NamedTuple

import pytest
import trio

from tests.harness.password_hashes import salted_hash
from tests.node.auth.auth_calls import set_up
from tests.tools.proxy.rig import PROGRESS, RawClient, cancel, create, drain, proxied, raw_client, watchers
from trioetcd.api import messages as m
from trioetcd.api.errors import WATCH_REVOKED, is_refusal
from trioetcd.client import EtcdError, Unavailable
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.simulation import simulate

STEPS = 250
KEYS = [b"a", b"a", b"a1", b"c"]  # alice may access [a, b)
RANGES = [(b"a", b"")] * 4 + [(b"a", b"b")] * 2 + [(b"c", b""), (b"\0", b"\0"), (b"", b""), (b"a2", b"a1")]
AUTH_CHANGES = [
    m.AuthEnableRequest(),
    m.AuthDisableRequest(),
    m.AuthUserDeleteRequest(name="alice"),
    m.AuthUserAddRequest(name="alice", password="apw"),
    m.AuthUserChangePasswordRequest(name="alice", hashedPassword=salted_hash("apw", 0)),
    m.AuthUserGrantRoleRequest(user="alice", role="r"),
    m.AuthUserRevokeRoleRequest(name="alice", role="r"),
]


async def outcome(client: RawClient, request: object, token: str | None) -> Any:
    try:
        return await client.call(request, token)
    except EtcdError as error:
        return error.code, error.message


async def drain_to_end(stream: Any) -> list[m.WatchResponse] | Unavailable:
    """Return the responses that have arrived, or the error that has ended the stream."""
    try:
        return await drain(stream, 0.001)  # in a longer wait, a periodic notification could reach only one stream
    except Unavailable as error:
        return error


def by_watch(responses: list[m.WatchResponse]) -> dict[object, list[object]]:
    """Keep each watch's whole responses, and the order among creations. The order among watches may differ."""
    seen: dict[object, list[object]] = {"created": [one for one in responses if one.created]}
    for response in responses:
        # The proxy confirms a cancellation itself, with the latest revision that it knows.
        comparable = replace(response, header=None) if response.canceled else response
        messages = seen.setdefault(response.watch_id, [])
        # A progress notification can make the proxy merge two watches, and the second one then repeats it.
        is_notification = response.watch_id >= 0 and not (response.events or response.created or response.canceled)
        if not (is_notification and messages[-1:] == [response]):
            messages.append(comparable)
    return seen


class StreamPair(NamedTuple):
    """Two watch streams that get the same requests."""

    stack: AsyncExitStack
    token: str | None
    direct: Any
    proxy: Any


class Scenario:
    def __init__(self, cluster: MemoryCluster, routes: list[RawClient], random: Random) -> None:
        self.member = cluster.members[0]
        self.routes = routes
        self.random = random
        self.tokens: dict[str, str | None] = {"anonymous": None, "root": None, "alice": None}
        self.streams: list[StreamPair] = []
        self.covered: Counter[str] = Counter()

    @property
    def revision(self) -> int:
        return self.member.parts.machine.store.revision

    def token(self) -> str | None:
        return self.random.choice(list(self.tokens.values()))

    def send(self, *requests: m.WatchRequest) -> None:
        pair = self.random.choice(self.streams)
        for stream in (pair.direct, pair.proxy):
            for request in requests:
                stream.send(request)

    async def as_root(self, request: object) -> Any:
        return await outcome(self.random.choice(self.routes), request, self.tokens["root"])

    async def log_in(self) -> None:
        for name, password in (("root", "rpw"), ("alice", "apw")):
            response = await self.as_root(m.AuthenticateRequest(name=name, password=password))
            self.tokens[name] = getattr(response, "token", self.tokens[name])

    async def open_stream(self, user: str | None = None) -> None:
        if len(self.streams) == 4:
            await self.streams.pop(self.random.randrange(4)).stack.aclose()
        stack, token, requires_leader = (
            AsyncExitStack(),
            self.tokens[user] if user else self.token(),
            self.random.random() < 0.2,
        )
        opening = [route.stream(create(), token, requires_leader=requires_leader) for route in self.routes]
        self.streams.append(StreamPair(stack, token, *[await stack.enter_async_context(one) for one in opening]))

    def random_create(self) -> m.WatchRequest:
        choice = self.random.choice
        key, range_end = choice(RANGES)
        starts = [0, 0, 0, -1, 1, self.random.randint(1, self.revision), *(self.revision + n for n in (0, 1, 3))]
        return create(
            key,
            range_end=range_end,
            start_revision=choice(starts),
            watch_id=choice([0, 0, 0, 2, 5]),
            filters=choice([[], [], [0], [1], [0, 1], [9]]),
            **{name: choice([False, True]) for name in ("prev_kv", "progress_notify", "fragment")},
        )

    async def create_watches(self) -> None:
        self.send(*(self.random_create() for _ in range(self.random.randint(1, 3))))

    async def cancel_watch(self) -> None:
        """Cancel a watch, possibly one whose creation is still in flight."""
        self.send(*[create()] * self.random.randrange(2), cancel(self.random.randrange(8)))

    async def request_progress(self) -> None:
        self.send(PROGRESS)

    async def write(self) -> None:
        key, lease = self.random.choice(KEYS), self.random.randint(1, 2)
        puts = [m.RequestOp(request_put=m.PutRequest(key=one, value=b"txn")) for one in (b"a", b"a1")]
        requests = [
            m.PutRequest(key=key, value=self.random.randbytes(2)),
            m.PutRequest(key=key, lease=lease),
            m.DeleteRangeRequest(key=key, range_end=self.random.choice([b"", b"z"])),
            m.TxnRequest(success=puts),
            m.LeaseGrantRequest(ID=lease, TTL=100_000),
            m.LeaseRevokeRequest(ID=lease),
            m.CompactionRequest(revision=max(1, self.revision - self.random.randrange(4)), physical=True),
        ]
        await self.as_root(self.random.choices(requests, [3, 2, 1, 1, 2, 1, 1])[0])
        await self.read()

    async def change_auth(self) -> None:
        change = self.random.choice(AUTH_CHANGES)
        await self.as_root(change)
        await self.read()
        if isinstance(change, m.AuthEnableRequest | m.AuthUserGrantRoleRequest):
            await self.log_in()

    async def interrupt_access(self) -> None:
        """Random changes rarely meet a permitted watch of the user that they concern."""
        await self.log_in()
        await self.open_stream("alice")
        for stream in (self.streams[-1].direct, self.streams[-1].proxy):
            stream.send(create(b"a"))
        await self.compare_streams()
        for change in (m.AuthUserRevokeRoleRequest("alice", "r"), m.AuthUserGrantRoleRequest("alice", "r")):
            await self.as_root(change)

    async def read(self) -> None:
        lease, token = self.random.randint(1, 2), self.token()
        for request in (
            m.LeaseKeepAliveRequest(ID=lease),
            m.LeaseTimeToLiveRequest(ID=lease, keys=True),
            m.RangeRequest(key=self.random.choice(KEYS)),
        ):
            direct, proxy = [await outcome(route, request, token) for route in self.routes]
            assert proxy == direct, request
            self.covered["renewed"] += isinstance(direct, m.LeaseKeepAliveResponse) and direct.TTL > 0

    async def compare_streams(self) -> None:
        await trio.sleep(0.6)  # long enough for the proxy to retry a progress request
        for pair in list(self.streams):
            direct, proxy = await drain_to_end(pair.direct), await drain_to_end(pair.proxy)
            if isinstance(direct, Unavailable):  # auth was enabled, and the client must log in
                assert (direct.code, direct.message) == WATCH_REVOKED
                assert isinstance(proxy, Unavailable)
                self.streams.remove(pair)
                await pair.stack.aclose()
                continue
            assert not isinstance(proxy, Unavailable)
            assert by_watch(proxy) == by_watch(direct)
            for response in direct:
                self.covered["events"] += len(response.events)
                self.covered["compacted"] += response.compact_revision > 0
                self.covered["unauthorized"] += "rpc error" in response.cancel_reason
                self.covered["progress"] += response.watch_id == -1 and not response.created
                self.covered["revoked"] += is_refusal(response.cancel_reason) and not response.created
        if not self.streams:
            await self.open_stream()
            await self.compare_streams()


async def run_scenario(seed: int) -> None:
    async with (
        MemoryCluster(1, seed=seed, bcrypt_cost=4) as cluster,
        raw_client(await cluster.network.host("client").dial(cluster.members[0].client_url)) as direct,
        proxied(cluster) as proxy,
    ):
        scenario = Scenario(cluster, [direct, proxy], Random(seed))
        await set_up(scenario.member)
        await scenario.log_in()
        weights = {
            scenario.open_stream: 1,
            scenario.create_watches: 5,
            scenario.cancel_watch: 2,
            scenario.request_progress: 1,
            scenario.write: 6,
            scenario.change_auth: 2,
            scenario.interrupt_access: 0.3,
        }
        for step in [
            scenario.interrupt_access,
            *scenario.random.choices(list(weights), list(weights.values()), k=STEPS),
        ]:
            await step()
            await scenario.compare_streams()
        assert set(+scenario.covered) == {"events", "compacted", "unauthorized", "progress", "renewed", "revoked"}
        for pair in scenario.streams:
            await pair.stack.aclose()
        await trio.sleep(1)
        assert watchers(cluster) == 0


@pytest.mark.parametrize("seed", range(3))
def test_random_requests_get_the_same_results_through_the_proxy_and_directly(seed: int) -> None:
    simulate(lambda: run_scenario(seed), seed=seed)
