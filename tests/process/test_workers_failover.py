"""A contended semaphore on three real members, whose leader is killed while renewals share rounds.

This project's client opens a stream for each renewal, so its renewals never wait for a round. Most of the slots
therefore belong to sessions that keep their stream open, as etcd's Go client does.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import cycle
from pathlib import Path

import pytest
import trio

from tests.harness.calls import wait_leader
from tests.harness.grpc_channel import Channel
from tests.harness.servers import Server, cluster_of, running
from trioetcd.api import messages as m
from trioetcd.client import Client, connect

pytestmark = pytest.mark.process

SLOTS = "app/slots"
TTL = 5
PAUSE_SECONDS = 0.6
"""A renewal waits for a round only if it follows the previous one by over half a second, and under half of the TTL."""
STREAMS = ((1,), (2,), (3, 4))
"""The last digits of the leases on each of a member's streams."""
FREE_SLOTS = 2
LIMIT = 3 * sum(map(len, STREAMS)) + FREE_SLOTS


class Workers:
    def __init__(self) -> None:
        self.renewals = Counter[int]()
        self.entries = Counter[int]()
        self._inside = self.inside_max = 0

    async def keep_alive(self, leases: Sequence[int], members: Sequence[Server]) -> None:
        """Renew leases on one stream, and move to the next member whenever it fails."""
        for member in cycle(members):
            with suppress(OSError, trio.BrokenResourceError):  # it also removes these errors from a group
                async with await trio.open_tcp_stream(*member.address) as stream, trio.open_nursery() as nursery:
                    channel = Channel(stream)
                    nursery.start_soon(channel.write)
                    nursery.start_soon(self._renew, channel, leases)
                    await channel.read()
                    nursery.cancel_scope.cancel()
            await trio.sleep(0.05)

    async def _renew(self, channel: Channel, leases: Sequence[int]) -> None:
        call = channel.open("Lease/LeaseKeepAlive")
        while True:
            for lease in leases:
                call.send(m.LeaseKeepAliveRequest(ID=lease))
            for _ in leases:
                response = await call.receive(m.LeaseKeepAliveResponse)
                assert response.TTL == TTL, f"the session {response.ID} was lost"
                self.renewals[response.ID] += 1
            # All streams send at the same moment, so that all but the first have to wait for a round.
            await trio.sleep(2 * PAUSE_SECONDS - trio.current_time() % PAUSE_SECONDS)

    async def contend(self, client: Client, number: int) -> None:
        """A lost slot raises LeaseLost, which fails the test."""
        while True:
            async with client.semaphore(SLOTS, LIMIT):
                self._inside += 1
                self.inside_max = max(self.inside_max, self._inside)
                self.entries[number] += 1
                await trio.sleep(0.25)
                self._inside -= 1


async def wait_until(condition: Callable[[], object]) -> None:
    with trio.fail_after(60):
        while not condition():  # noqa: ASYNC110 # several tasks change the state
            await trio.sleep(0.05)


async def test_a_semaphore_keeps_its_limit_and_its_sessions_when_the_leader_is_killed(tmp_path: Path) -> None:
    members, workers, contenders = cluster_of("trioetcd", tmp_path, count=3), Workers(), range(2 * FREE_SLOTS + 1)
    sessions: list[int] = []

    async def wait_for_progress() -> None:
        renewals, entries = workers.renewals.copy(), workers.entries.copy()
        await wait_until(lambda: all(workers.renewals[one] >= renewals[one] + 2 for one in sessions))
        await wait_until(lambda: all(workers.entries[one] > entries[one] for one in contenders))

    with running(*members):
        leader = wait_leader(members)
        members.sort(key=lambda one: one is not leader)
        urls = [one.client_url for one in members]
        async with connect(urls) as client, connect(urls[::-1]) as other, trio.open_nursery() as nursery:
            for start in range(3):
                for digits in STREAMS:
                    leases = [10 * start + digit for digit in digits]
                    for lease in leases:
                        await client.lease_grant(TTL, lease_id=lease)
                        await client.put(f"{SLOTS}/{lease:x}", "", lease=lease)
                    nursery.start_soon(workers.keep_alive, leases, members[start:] + members[:start])
                    sessions += leases
            for number, one in zip(contenders, cycle((client, other)), strict=False):
                nursery.start_soon(workers.contend, one, number)
            await wait_for_progress()

            leader.kill()
            await other.get("k")  # waits for the next leader
            # This lease outlasts the time that a new leader grants to a session that nobody renews.
            await other.put("clock", "", lease=await other.lease_grant(TTL + 2))
            with trio.fail_after(60):
                await other.barrier("clock").wait()
            await wait_for_progress()

            assert workers.inside_max == FREE_SLOTS
            assert {*sessions} <= {pair.lease for pair in (await other.get(f"{SLOTS}/", prefix=True)).kvs}
            nursery.cancel_scope.cancel()
