"""Stalls disks beside a keep-alive stream that mixes a short, a long and an expired lease, as Go's client does."""

from collections import defaultdict, deque
from random import Random

import trio

from tests.simulation.clients import PASSWORD
from tests.simulation.operations import Rig
from tests.simulation.requests import TTL_SECONDS_MAX
from tests.tools.proxy.rig import PROXY_URL, raw_client
from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.client.blocks import background
from trioetcd.client.transport.auth_session import STALE_TOKEN

_RENEWAL_SECONDS = 0.3
_STALL_SECONDS = TTL_SECONDS_MAX + 1.0


class MixedStream:
    """Needs a healthy cluster, because a lease may be lost if its renewals cannot reach a leader."""

    def __init__(self, rig: Rig, random: Random) -> None:
        self._rig = rig
        self._random = random
        self._renewed: list[int] = []
        self._ttls: dict[int, int] = {}  # the latest response of each lease

    async def check(self) -> None:
        rig, random = self._rig, self._random
        route = rig.clients.voter_route()
        url = PROXY_URL if rig.world.has_proxy and random.random() < 0.5 else route.url
        async with background() as tasks:
            tasks.start_soon(self._renew, url)
            short, expired, long = [
                (await rig.clients.call(m.LeaseGrantRequest(TTL=ttl), route)).ID for ttl in (2, 2, TTL_SECONDS_MAX)
            ]
            self._renewed.append(short)
            await trio.sleep(1.6)  # long enough for a checkpoint
            with rig.health.during("stall_wal", url):
                self._stall(tasks)
                self._renewed.insert(0, long)
                await trio.sleep(1)
                self._renewed.insert(0, expired)
                await trio.sleep(_STALL_SECONDS - 1)
            self._ttls.clear()
            await rig.cluster.wait_for(lambda: len(self._ttls) == 3, "blocked renewals", timeout_seconds=15)
        for lease in (short, long):
            assert self._ttls[lease], f"a lease was lost although its client kept renewing it: {lease:x}"
        rig.monitor.note("renewals beside a stall")
        await rig.health.wait_recovered()

    def _stall(self, tasks: trio.Nursery) -> None:
        """Stall the leader's WAL, the followers' or all. The leader's may stall first, and miss a committed write."""
        cluster, clients = self._rig.cluster, self._rig.clients
        leader = cluster.leader()
        has_leader, has_followers = self._random.choice([(True, False), (False, True), (True, True), (True, True)])
        delay_seconds = self._random.choice([0, self._rig.health.bound_seconds / 2])

        async def stall_followers() -> None:
            await trio.sleep(delay_seconds)
            for member in cluster.others(leader):
                member.stall_wal(_STALL_SECONDS - delay_seconds)

        if has_leader:
            leader.stall_wal(_STALL_SECONDS)
        if has_followers:
            tasks.start_soon(stall_followers)
        tasks.start_soon(clients.call, self._rig.workload.put(), clients.route(leader))

    async def _renew(self, url: str) -> None:
        async with raw_client(await self._rig.cluster.network.dial("client", url)) as client:
            token, has_auth = None, self._rig.world.has_auth
            while True:
                await trio.sleep(_RENEWAL_SECONDS / 3)
                try:
                    if has_auth and token is None:
                        token = (await client.call(m.AuthenticateRequest(name="root", password=PASSWORD))).token
                    if self._renewed:
                        await self._use_stream(client, token)
                except EtcdError as error:  # there may be no leader, and the caller checks the outcome
                    token = None if error.message in STALE_TOKEN else token

    async def _use_stream(self, client, token: str | None) -> None:
        sent_at: defaultdict[int, deque[float]] = defaultdict(deque)

        def request(lease: int) -> m.LeaseKeepAliveRequest:
            sent_at[lease].append(trio.current_time())
            return m.LeaseKeepAliveRequest(ID=lease)

        async with client.stream(request(self._renewed[0]), token) as stream:
            while True:
                for lease in self._renewed:
                    stream.send(request(lease))
                with trio.move_on_after(_RENEWAL_SECONDS):
                    while True:
                        self._note(response := await stream.receive(), sent_at[response.ID].popleft())

    def _note(self, response: m.LeaseKeepAliveResponse, sent_at: float) -> None:
        assert self._ttls.get(response.ID, 1) or not response.TTL, f"a revoked lease was renewed: {response}"
        self._ttls[response.ID] = response.TTL
        if response.TTL:
            self._rig.model.promise(response.ID, sent_at + response.TTL)
        else:
            assert response.ID not in self._rig.model.leases, f"a live lease was reported as gone: {response}"
