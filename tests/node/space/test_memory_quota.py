"""Memory as a second quota: when it stops writes, when it must not, and what a large response may take."""

import math
import re
from dataclasses import replace
from itertools import groupby
from types import SimpleNamespace

import pytest
import trio

from tests.node.logs import Log
from tests.node.monitoring.outputs import page
from tests.node.space.shortages import charge
from tests.storage.applying import do
from trioetcd.api import messages as m
from trioetcd.client.errors import NoSpace
from trioetcd.node.environment import ProcessMemory
from trioetcd.node.space import memory_quota
from trioetcd.node.space.memory_quota import MemoryQuota
from trioetcd.storage.engine import MemoryEngine
from trioetcd.storage.machine import StateMachine
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

MIB = 1 << 20
QUOTA = 1_000_000


class Process:
    """A quota whose data and measurements the test sets, in MiB."""

    def __init__(self, limit, used, budget=64):
        self.data, self.used, self.budgets = 0, used, []
        machine = StateMachine.open(engine=MemoryEngine())
        self.quota = MemoryQuota(machine=machine, budget_bytes=budget * MIB, read_used=self.read_used)
        charge(self.quota, lambda: self.data * MIB)
        self.quota.follow_budget(lambda size_bytes: self.budgets.append(size_bytes // MIB))
        self.measure(limit)

    def read_used(self):
        return self.used and self.used * MIB

    def measure(self, limit):
        self.quota.update(ProcessMemory(limit and limit * MIB, self.read_used()))

    def fill(self, growth=1):
        """Add data until it is refused, and return its size. The process grows by `growth` times as much."""
        while not self.quota.is_used_up():
            self.data += 1
            self.used = self.used and self.used + growth
        return self.data


@pytest.mark.parametrize(("limit", "data"), [(128, 64), (256, 128), (512, 368), (1024, 848)])
@pytest.mark.parametrize("used", [None, 30])
def test_the_quota_follows_the_limit(limit, used, data):
    assert Process(limit, used).fill() == data


def test_there_is_no_quota_without_a_limit():
    process = Process(256, 230)
    process.measure(None)
    process.data = 100_000
    assert (process.quota.is_used_up(), process.quota.percent, process.quota.free_bytes()) == (False, 0, math.inf)


def test_the_budget_shrinks_as_the_quota_fills_and_returns_with_a_higher_limit():
    process = Process(256, 60)
    process.fill()
    process.measure(512)
    assert [size for size, _ in groupby(process.budgets)] == [*range(64, 7, -1), 64]
    assert not process.quota.is_used_up()
    (small := Process(256, 60, budget=2)).fill()
    assert small.budgets == [2]


def test_data_that_takes_more_than_its_estimate_lowers_the_quota_until_the_process_shrinks():
    process = Process(256, 60)
    assert (process.fill(growth=2), process.used) == (85, 230)
    assert "restart this member" in process.quota.advise()
    process.used = 150
    process.measure(256)
    assert process.quota.quota_bytes == 128 * MIB


@pytest.mark.parametrize("used", [250, 300], ids=["free memory inside the heap, or swap", "above memory.high"])
def test_a_process_that_does_not_grow_keeps_its_quota(used):
    assert Process(256, used).fill(growth=0) == 128


def test_a_large_host_program_leaves_its_member_nearly_all_free_memory():
    process = Process(16_384, 16_000)  # less than the margin of the limit is free
    assert process.fill() == 328
    assert Process(16_384, 16_380).fill() == 16


def test_the_estimate_returns_to_zero_and_survives_a_restart():
    def retained_bytes(machine):
        return MemoryQuota(machine=machine, budget_bytes=MIB, read_used=lambda: None).retained_bytes()

    machine = StateMachine.open(engine=(engine := MemoryEngine()))
    do(machine, m.LeaseGrantRequest(ID=1, TTL=9), m.LeaseGrantRequest(ID=2, TTL=9), m.PutRequest(b"a", bytes(20_000)))
    do(machine, m.PutRequest(b"a", lease=1), m.PutRequest(b"b", lease=1), m.PutRequest(b"b", lease=2))
    assert retained_bytes(machine) == retained_bytes(StateMachine.open(engine=engine)) > 1200
    do(machine, m.LeaseRevokeRequest(ID=1), m.LeaseRevokeRequest(ID=2))
    do(machine, m.CompactionRequest(machine.store.revision))
    machine.store.compaction.finish()
    assert retained_bytes(machine) == 0


@pytest.fixture
def memory(monkeypatch):
    """Gives members a quota of `QUOTA`, which is half of their limit."""
    process, environment_of = SimpleNamespace(limit_bytes=2 * QUOTA), MemoryMember._environment
    monkeypatch.setattr(memory_quota, "SPARE_BYTES", 0)
    monkeypatch.setattr(
        MemoryMember,
        "_environment",
        lambda self: replace(environment_of(self), read_memory=lambda: ProcessMemory(process.limit_bytes, None)),
    )
    return process


def key(number):
    """Each key takes 1% of the quota."""
    return f"k{number}".ljust(9848).encode()


async def fill(member):
    for number in range(100):
        await member.client.put(key(number), "")


async def expect_refusal(call):
    with pytest.raises(NoSpace):
        await call


def alarms(member):
    return member.parts.machine.alarms.get()


async def test_full_memory_stops_writes_until_the_printed_remedy_is_followed(autojump_clock, memory, tmp_path):
    log = Log(tmp_path)
    async with MemoryCluster(3, compact_when_full=False, log=log.logger) as cluster:
        member = cluster.others(await cluster.wait_leader())[0]
        await fill(member)
        await expect_refusal(member.client.put("more", ""))
        await trio.sleep(10)
        await member.stop()
        await member.start()
        await trio.sleep(20)
        await expect_refusal(member.client.put("more", ""))
        assert (
            (await member.client.status()).errors[-1].startswith("memory is full: keys, history and leases take 100%")
        )
        metrics = dict(line.rsplit(" ", 1) for line in (await page(cluster, "/metrics")).splitlines())
        assert [float(metrics[f"trioetcd_memory_{name}_bytes"]) for name in ("charged", "quota")] == [QUOTA, QUOTA]
        assert log.lines("approaching the memory quota")
        assert ": delete keys or revoke leases and then compact" in log.lines("memory is full")[0]["hint"]
        assert (await member.client.delete("k", prefix=True)).deleted == 100
        (revision,) = re.findall(r"`trioetcd compaction (\d+)`", (await member.client.status()).errors[-1])
        await member.client.compact(int(revision))
        await trio.sleep(20)
        assert not (await member.client.status()).errors
        await fill(member)
        await cluster.wait_converged()


async def test_a_store_above_its_quota_starts_and_serves_all_but_new_data(autojump_clock, memory):
    memory.limit_bytes = None
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        await fill(member)
        await member.stop()
        memory.limit_bytes = QUOTA
        await member.start()
        await cluster.wait_leader()
        assert await member.client.get(key(7)) is not None
        await expect_refusal(member.client.put("more", ""))
        await member.client.delete(key(7))
        await member.client.compact(member.parts.machine.store.revision, physical=True)
        await trio.sleep(20)
        assert alarms(member)
        memory.limit_bytes = 4 * QUOTA
        await trio.sleep(20)
        await member.client.put("more", "")


async def test_compact_when_full_keeps_history_below_the_quota(autojump_clock, memory):
    async with MemoryCluster(1, compact_when_full=True) as cluster:
        for number in range(300):
            await cluster.client.put(key(number), "")
            if number >= 60:
                await cluster.client.delete(key(number))
            await trio.sleep(0.5)
        assert not alarms(cluster.members[0])


@pytest.mark.parametrize("restarts", [False, True])
async def test_an_alarm_ends_when_a_lowered_quota_returns(autojump_clock, memory, restarts):
    """A burst of large requests can lower the quota of a nearly full member for a few seconds."""
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        for number in range(96):
            await member.client.put(key(number), "")
        memory.limit_bytes = 9 * QUOTA // 5
        await trio.sleep(20)
        await member.client.put("last", "")  # the quota is checked after each write
        await expect_refusal(member.client.put("more", ""))
        memory.limit_bytes = 2 * QUOTA
        if restarts:
            await member.stop()
            await member.start()
        await trio.sleep(20)
        await member.client.put("more", "")
