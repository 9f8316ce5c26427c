"""Quota decisions: what counts as usage, which requests are rejected, and when the alarm is raised."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import msgpack
import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.client import EtcdError
from trioetcd.log import null_logger
from trioetcd.node.space.quota import Quota
from trioetcd.storage.engine import MemoryEngine
from trioetcd.storage.growth import growth_bytes
from trioetcd.storage.internal_ops import AlarmRaised
from trioetcd.storage.machine import Committed
from trioetcd.storage.requests import Proposal, RaftRequest
from trioetcd.storage.schema import META_QUOTA_CREDIT
from trioetcd.testing.cluster import MemoryCluster

MEMBER = 7
ALARM = AlarmRaised(member_id=MEMBER, alarm=int(m.AlarmType.NOSPACE))
MEGABYTE = 1 << 20


class Machine:
    """A fake state machine with a size, whose alarms activate as soon as they are proposed."""

    def __init__(self) -> None:
        self.used_bytes = 0
        self.is_recovering = False
        self.engine = MemoryEngine()
        self.engine.write([(META_QUOTA_CREDIT, msgpack.packb(0))])
        self.alarms = self.store = self.compaction = self
        self.raised: list[object] = []
        self.fails = False

    def is_raised(self, member_id: int, _alarm: int) -> bool:
        return member_id == MEMBER and bool(self.raised)

    async def submit(self, request: RaftRequest, *, bounded: bool) -> None:
        assert not bounded
        await trio.lowlevel.checkpoint()
        if self.fails:
            self.fails = False
            raise ApiError.of(ErrorKind.TIMEOUT)
        self.raised.append(request.op)


@pytest.fixture
def machine() -> Machine:
    return Machine()


def make(machine: Any, limit_bytes: int | None, growth_max: int = 1000) -> Quota:
    return Quota(
        machine=machine,
        member_id=MEMBER,
        proposals=machine,
        limit_bytes=limit_bytes,
        memory=SimpleNamespace(is_used_up=lambda: False),
        request_growth_bytes_max=growth_max,
        log=null_logger(),
    )


def put(size: int = 100) -> m.PutRequest:
    return m.PutRequest(key=b"k", value=bytes(size))


def applied(*ops: object) -> list[Committed]:
    return [Committed(1, 1, Proposal(1, tuple(RaftRequest(op) for op in ops))), Committed(2, 1, None)]


def test_the_estimated_quota_cost_of_a_request_matches_etcd() -> None:
    one, two = m.RequestOp(request_put=put(1)), m.RequestOp(request_put=put(2))
    deletion = m.RequestOp(request_delete_range=m.DeleteRangeRequest(key=b"k"))
    assert growth_bytes(put(10)) == 256 + 1 + 10
    assert growth_bytes(m.LeaseGrantRequest(TTL=9)) == 64
    assert growth_bytes(m.TxnRequest(success=[one, two, deletion], failure=[two])) == 258 + 259
    assert growth_bytes(m.TxnRequest(success=[deletion], failure=[one])) == 258
    assert growth_bytes(m.TxnRequest(success=[deletion])) == 0
    inner = m.RequestOp(request_txn=m.TxnRequest(success=[one], failure=[two]))
    nested = m.RequestOp(request_txn=m.TxnRequest(success=[inner, two]))
    assert growth_bytes(m.TxnRequest(failure=[one, nested])) == 258 + 259 + 259
    assert growth_bytes(m.DeleteRangeRequest(key=b"k")) == 0


async def test_a_disabled_quota_admits_every_request(machine: Machine) -> None:
    quota = make(machine, None)
    machine.used_bytes = 1 << 40
    quota.note_applied(applied(put()))
    assert not quota.is_nearly_full
    await quota.admit(put())
    assert machine.raised == []


async def test_the_quota_is_nearly_full_when_one_maximum_size_request_could_exhaust_it(machine: Machine) -> None:
    quota = make(machine, MEGABYTE)
    for free_bytes, is_nearly_full in ((1001, False), (1000, True), (5000, False)):
        machine.used_bytes = MEGABYTE - free_bytes
        quota.note_applied(applied(put()))
        assert quota.is_nearly_full == is_nearly_full


async def test_a_write_over_quota_is_rejected_and_raises_the_nospace_alarm(machine: Machine) -> None:
    machine.used_bytes = 500
    quota = make(machine, 1000)
    assert quota.is_nearly_full
    await quota.admit(put(100))  # 357 of 500
    for _ in range(2):
        with pytest.raises(ApiError) as refused:
            await quota.admit(put(243))  # 500 of 500
        assert refused.value == ApiError.of(ErrorKind.NO_SPACE)
    assert machine.raised == [ALARM]
    await quota.admit(m.DeleteRangeRequest(key=b"k"))
    machine.used_bytes = 0  # compacted
    await quota.admit(put(243))


async def test_applying_a_put_while_over_quota_raises_the_nospace_alarm(
    machine: Machine, nursery: trio.Nursery
) -> None:
    quota = make(machine, 1000)
    nursery.start_soon(quota.run, trio.lowlevel.checkpoint)
    machine.used_bytes = 1000
    quota.note_applied(applied(m.DeleteRangeRequest(key=b"k")))
    await wait_all_tasks_blocked()
    assert machine.raised == [], "a deletion must not raise the NOSPACE alarm"
    quota.note_applied(applied(m.DeleteRangeRequest(key=b"k"), put()))
    quota.note_applied(applied(put()))
    await wait_all_tasks_blocked()
    assert machine.raised == [ALARM]


async def test_a_failed_attempt_to_raise_the_alarm_is_retried(
    machine: Machine, nursery: trio.Nursery, autojump_clock: object
) -> None:
    quota = make(machine, 1000)
    nursery.start_soon(quota.run, trio.lowlevel.checkpoint)
    machine.used_bytes, machine.fails = 1000, True
    quota.note_applied(applied(put()))
    await trio.sleep(1.5)
    assert machine.raised == [ALARM]


async def test_raising_the_alarm_is_not_retried_once_space_is_available(
    machine: Machine, nursery: trio.Nursery, autojump_clock: object
) -> None:
    """Without a quorum, attempts can fail for a long time, during which an operator may compact."""
    quota = make(machine, 1000)
    nursery.start_soon(quota.run, trio.lowlevel.checkpoint)
    machine.used_bytes, machine.fails = 1000, True
    quota.note_applied(applied(put()))
    await wait_all_tasks_blocked()
    machine.used_bytes = 100
    await trio.sleep(1.5)
    assert machine.raised == []


def in_transactions(op: m.RequestOp, depth: int) -> m.TxnRequest:
    txn = m.TxnRequest(success=[op])
    return txn if depth == 1 else in_transactions(m.RequestOp(request_txn=txn), depth - 1)


@pytest.mark.parametrize("depth", [1, 2, 5])
async def test_puts_in_nested_transactions_cannot_bypass_the_quota(autojump_clock: object, depth: int) -> None:
    async with MemoryCluster(1, quota_backend_bytes=300_000) as cluster:
        refusals = []
        for number in range(20):
            op = m.RequestOp(request_put=m.PutRequest(key=b"%d" % number, value=bytes(50_000)))
            try:
                await cluster.client.call(in_transactions(op, depth))
            except EtcdError as refusal:
                refusals.append(refusal.message)
        assert refusals == ["etcdserver: mvcc: database space exceeded"] * 15
        small = m.RequestOp(request_put=m.PutRequest(key=b"k"))
        with pytest.raises(EtcdError, match="database space exceeded"):
            await cluster.client.call(in_transactions(small, depth))
        deletion = m.RequestOp(request_delete_range=m.DeleteRangeRequest(key=b"1"))
        await cluster.client.call(in_transactions(deletion, depth))


async def test_a_nospace_alarm_for_another_member_blocks_puts_in_nested_transactions(autojump_clock: object) -> None:
    async with MemoryCluster(1) as cluster:
        raised = m.AlarmRequest(action=m.AlarmAction.ACTIVATE, alarm=m.AlarmType.NOSPACE, memberID=99)
        await cluster.client.call(raised)
        small = m.RequestOp(request_put=m.PutRequest(key=b"k"))
        with pytest.raises(EtcdError, match="database space exceeded"):
            await cluster.client.call(in_transactions(small, 2))


async def test_overwriting_keys_and_compacting_never_raises_the_alarm_even_across_restarts(
    autojump_clock: object,
) -> None:
    async with MemoryCluster(1, quota_backend_bytes=100_000) as cluster:
        [member] = cluster.members
        for number in range(30):
            await member.client.put(f"key{number % 7}", bytes(10_000))
            await member.client.compact(member.parts.machine.store.revision, physical=True)
            if number % 10 == 9:
                await member.stop()
                await member.start()
        await trio.sleep(1)
        status = await member.client.status()
        assert status.errors == []
        assert 70_000 < status.dbSizeInUse < 71_000


@pytest.mark.parametrize("cause", ["it was down", "its database lost unsynced writes"])
async def test_replaying_writes_that_were_compacted_later_does_not_raise_the_alarm(
    autojump_clock: object, cause: str
) -> None:
    async with MemoryCluster(3, quota_backend_bytes=100_000, quota_alarm_auto_disarm=False) as cluster:
        leader = await cluster.wait_leader()
        follower = cluster.others(leader)[0]
        if cause == "it was down":
            await follower.stop()
        for _ in range(30):
            response = await leader.client.put("key", bytes(10_000))
            await leader.client.compact(response.header.revision, physical=True)
        if follower.is_running:
            await follower.kill()
        await follower.start()
        await trio.sleep(3)
        assert (await leader.client.call(m.AlarmRequest())).alarms == []


async def test_the_quota_is_not_enforced_while_space_usage_is_being_recomputed_after_a_restart(
    machine: Machine,
) -> None:
    machine.used_bytes, machine.is_recovering = 1500, True
    await make(machine, 1000).admit(put())
    assert machine.raised == []


async def test_an_over_quota_database_from_an_earlier_release_is_allowed_to_grow_by_half_the_quota(
    autojump_clock: object,
) -> None:
    async with MemoryCluster(1) as cluster:
        [member] = cluster.members
        for _ in range(30):
            await member.client.put("key", bytes(10_000))
        member.parts.machine.engine.write([(META_QUOTA_CREDIT, None)])
        member.config = replace(member.config, quota_backend_bytes=100_000)
        for _ in range(4):  # a restart neither loses nor renews the credit
            await member.stop()
            await member.start()
            await member.client.put("key", bytes(10_000))
        with pytest.raises(EtcdError, match="database space exceeded"):
            await member.client.put("key", bytes(10_000))
        await member.client.compact(member.parts.machine.store.revision)
        await member.client.call(m.DefragmentRequest())
        await member.stop()
        await member.start()
        assert (await member.client.status()).dbSizeQuota == 100_000
