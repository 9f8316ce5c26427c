"""Damage that a client's request finds stops the member at once, whatever other calls still have to clean up."""

from contextlib import suppress
from pathlib import Path
from random import Random

import pytest
import trio

from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.storage.engine import EngineDamage
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import open_client
from trioetcd.util.error_groups import leaves

DAMAGE = EngineDamage(Path("db"), "checksum mismatch")


def fail(*_: object) -> None:
    raise DAMAGE


async def call_and_fail(client, request: object) -> None:
    with suppress(EtcdError):
        await client.call(request)


@pytest.mark.parametrize("shares_connection", [False, True])
@pytest.mark.parametrize(
    "request_", [m.RangeRequest(key=b"k", serializable=True), m.HashKVRequest()], ids=["inline", "in a task"]
)
async def test_a_waiting_lock_does_not_delay_the_stop_of_a_member_without_a_quorum(
    autojump_clock, monkeypatch, request_, shares_connection
):
    async with MemoryCluster(3) as cluster, trio.open_nursery() as nursery:
        member = cluster.others(await cluster.wait_leader())[0]
        member.may_fail = True
        await member.client.put("k", "v")
        holder, waiter = [(await member.client.call(m.LeaseGrantRequest(TTL=1000))).ID for _ in range(2)]
        await member.client.call(m.LockRequest(name=b"lock", lease=holder))
        async with open_client(cluster.network, [member.client_url], Random(0)) as other:
            lock = m.LockRequest(name=b"lock", lease=waiter)
            nursery.start_soon(call_and_fail, member.client if shares_connection else other, lock)
            await trio.sleep(1)
            cluster.isolate(member)
            machine = member.parts.machine
            machine.store.cache.clear()
            for name in ("get", "view", "check_files"):
                monkeypatch.setattr(machine.engine.base, name, fail)

            started = trio.current_time()
            nursery.start_soon(call_and_fail, member.client, request_)
            await member.wait_ended()
            assert trio.current_time() - started < 1
            assert set(leaves(member.failure)) == {DAMAGE}
            nursery.cancel_scope.cancel()
