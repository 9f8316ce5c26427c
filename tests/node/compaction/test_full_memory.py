"""An index that outgrows the member's memory: the warning, and when `--compact-when-full` may discard history."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from tests.node.logs import Log
from tests.node.monitoring.outputs import page
from trioetcd.client.errors import NoSpace
from trioetcd.node.compaction import when_full
from trioetcd.node.environment import ProcessMemory
from trioetcd.node.space import memory_monitor, memory_quota
from trioetcd.node.space.defragment import Defragmenter
from trioetcd.node.space.quota import Quota
from trioetcd.scheduling.slicing import run_to_completion
from trioetcd.storage.mvcc.compaction import Compaction
from trioetcd.storage.mvcc.usage import measure_history
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

QUOTA = 1_000_000
LIMIT = 2 * QUOTA
FULL = ProcessMemory(LIMIT, None)
APPROACHING, COMPACTED = "approaching the memory quota", "memory was nearly full"


@pytest.fixture
def memory(monkeypatch):
    """Maps a member's name to its measurement, which is `FULL` by default."""
    measurements, environment_of = {}, MemoryMember._environment

    def read(name):
        return measurements.get(name, FULL)

    monkeypatch.setattr(memory_quota, "SPARE_BYTES", 0)
    monkeypatch.setattr(
        MemoryMember, "_environment", lambda self: replace(environment_of(self), read_memory=lambda: read(self.name))
    )
    return measurements


async def fill(cluster, *, live=0, history=0, first=0):
    """Each key takes 1% of the quota."""
    await trio.sleep(memory_monitor.INTERVAL_SECONDS)  # for a changed limit
    for number in range(live):
        await cluster.client.put(f"live/{number}".ljust(9848), "")
    for number in range(first, first + history):
        await cluster.client.put(key := f"lock/{number}".ljust(9848), "")
        await cluster.client.delete(key)
    await trio.sleep(memory_monitor.INTERVAL_SECONDS + 1)


@pytest.mark.parametrize(("live", "history", "kept"), [(0, 86, 75), (72, 14, 7)])
async def test_the_leader_compacts_once_although_its_process_does_not_shrink(
    autojump_clock, memory, tmp_path, live, history, kept
):
    log = Log(tmp_path)
    async with MemoryCluster(1, compact_when_full=True, log=log.logger) as cluster:
        await fill(cluster, live=live, history=history)
        await trio.sleep(10)
        (line,), parts = log.lines(COMPACTED), cluster.members[0].parts
        assert line["revision"] == parts.machine.store.compact_revision
        assert (
            parts.machine.store.index.footprint.history_bytes == history * 10_000 - line["freed-bytes"] == kept * 10_000
        )


@pytest.mark.parametrize(
    ("flag", "measured", "live", "history"),
    [(False, FULL, 0, 90), (True, FULL, 0, 84), (True, FULL, 87, 3), (True, ProcessMemory(None, LIMIT), 0, 90)],
)
async def test_history_stays_unless_every_condition_holds(
    autojump_clock, memory, tmp_path, flag, measured, live, history
):
    log = Log(tmp_path)
    async with MemoryCluster(1, compact_when_full=flag, log=log.logger) as cluster:
        await fill(cluster)
        memory[cluster.members[0].name] = measured
        await fill(cluster, live=live, history=history)
        await fill(cluster)
        assert cluster.members[0].parts.machine.store.compact_revision < 0


async def test_a_follower_with_less_memory_only_warns(autojump_clock, memory, tmp_path):
    log = Log(tmp_path)
    async with MemoryCluster(2, compact_when_full=True, log=log.logger) as cluster:
        leader = await cluster.wait_leader()
        memory[leader.name] = ProcessMemory(10 * LIMIT, LIMIT)
        await fill(cluster, history=88)
        assert len(log.lines(APPROACHING)) == 1
        assert leader.parts.machine.store.compact_revision < 0


async def test_a_follower_whose_alarm_stops_writes_compacts(autojump_clock, memory):
    async with MemoryCluster(2) as cluster:
        leader = await cluster.wait_leader()
        memory[leader.name] = ProcessMemory(10 * LIMIT, None)
        with pytest.raises(NoSpace):
            await fill(cluster, history=120)
        await fill(cluster)
        await fill(cluster, history=10, first=120)


async def test_history_stays_if_live_data_would_keep_the_alarm(autojump_clock, memory):
    async with MemoryCluster(1) as cluster:
        memory[cluster.members[0].name] = ProcessMemory(10 * LIMIT, None)
        await fill(cluster, live=99, history=20)
        memory.clear()
        await fill(cluster)
        assert cluster.members[0].parts.machine.store.compact_revision < 0


@pytest.mark.parametrize("flag", [False, True])
async def test_the_metrics_report_the_estimate_and_the_limit(autojump_clock, memory, flag):
    async with MemoryCluster(1, compact_when_full=flag) as cluster:
        memory[cluster.members[0].name] = ProcessMemory(LIMIT, 300_000)
        await fill(cluster, live=1, history=2)
        metrics = dict(line.rsplit(" ", 1) for line in (await page(cluster, "/metrics")).splitlines())
        sizes = [float(metrics[f"trioetcd_memory_{name}_bytes"]) for name in ("limit", "charged", "history", "used")]
        assert sizes == [LIMIT, 30_000, 20_000, 300_000]
        assert float(metrics["trioetcd_compact_when_full"]) == flag


async def test_a_standby_keeps_its_history_and_names_its_source(autojump_clock, memory, tmp_path, monkeypatch):
    log = Log(tmp_path)
    async with MemoryCluster(1, compact_when_full=True, log=log.logger) as cluster:
        (member,) = cluster.members
        memory[member.name] = ProcessMemory(None, None)
        await fill(cluster, history=88)
        monkeypatch.setattr(type(member.parts.machine.standby), "active", property(lambda _: True), raising=False)
        memory.clear()
        await fill(cluster)
        assert "standby's source" in log.lines(APPROACHING)[0]["hint"]
        assert not log.lines(COMPACTED) + log.lines("failed auto compaction")


async def test_a_deletion_at_the_newest_revision_is_compacted_once_it_is_old(autojump_clock, memory):
    async with MemoryCluster(1, compact_when_full=True) as cluster:
        await fill(cluster, live=88)
        await cluster.client.delete("live/", prefix=True)
        store = cluster.members[0].parts.machine.store
        await trio.sleep(when_full.KEPT_SECONDS)
        assert store.compact_revision < 0, "the finished bulk load has made the compaction urgent"
        await trio.sleep(when_full.KEPT_SECONDS)
        assert store.index.footprint.history_bytes == 0


async def test_compacted_history_leaves_the_disk_before_a_restart_would_exceed_the_limit(autojump_clock, memory):
    async with MemoryCluster(1, compact_when_full=True) as cluster:
        machine = cluster.members[0].parts.machine
        for first, history in ((0, 88), (88, 12)):
            await fill(cluster, history=history, first=first)
            loaded = run_to_completion(machine.scan(machine.engine)).keys
            assert loaded.footprint == machine.store.index.footprint
            assert machine.store.compaction.obsolete_index_bytes == 0


async def stall(_):
    await trio.sleep_forever()


async def test_obsolete_records_stay_while_a_large_deletion_keeps_the_write_buffer(autojump_clock, memory, monkeypatch):
    monkeypatch.setattr(Defragmenter, "_reclaim", stall)
    async with MemoryCluster(1) as cluster:
        parts = cluster.members[0].parts
        await fill(cluster, history=80)
        await cluster.client.compact(parts.machine.store.revision, physical=True)
        with monkeypatch.context() as deleting:
            deleting.setattr(type(parts.machine), "is_behind", property(lambda _: True), raising=False)
            assert not parts.memory_quota.make_room()
        assert parts.machine.store.compaction.obsolete_index_bytes == 800_000
        assert parts.memory_quota.make_room()


async def test_a_restart_fits_although_the_alarm_and_the_defragmentation_are_late(autojump_clock, memory, monkeypatch):
    """A slow follower applies the writes that others have admitted, on top of the compacted history on its own disk."""
    monkeypatch.setattr(Defragmenter, "_reclaim", stall)
    monkeypatch.setattr(Quota, "_raise_alarm", stall)
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        memory[leader.name] = ProcessMemory(None, None)
        through_leader, follower = SimpleNamespace(client=leader.client), cluster.others(leader)[0]
        await fill(through_leader, history=80)
        await leader.client.compact((await leader.client.get("k")).header.revision)
        await fill(through_leader, live=60)
        machine = follower.parts.machine
        loaded = run_to_completion(machine.scan(machine.engine)).keys.footprint
        assert loaded.live_bytes + loaded.history_bytes <= QUOTA
        await follower.stop()
        await follower.start()
        assert (await follower.client.get("l", prefix=True, count_only=True)).count == 60


@pytest.mark.parametrize("phase", ["measuring", "compacting"])
async def test_writes_do_not_outrun_a_compaction(autojump_clock, memory, monkeypatch, phase):
    """The phase takes 160 more slices, and 1,000 writes are counted whenever it pauses."""
    left, pauses, run_slice = 160, set(), Compaction.run_slice

    def has_more():
        nonlocal left
        if left and (step := trio.lowlevel.current_task()._schedule_points) not in pauses:
            pauses.add(step)
            machine.counts.puts += 1000
        left = max(0, left - 1)
        return left > 0

    def slow_measure(store, **options):
        while has_more():
            yield
        return (yield from measure_history(store, **options))

    if phase == "measuring":
        monkeypatch.setattr(when_full, "measure_history", slow_measure)
    else:
        monkeypatch.setattr(Compaction, "run_slice", lambda self, **options: has_more() or run_slice(self, **options))
    async with MemoryCluster(1, compact_when_full=True) as cluster:
        machine = cluster.members[0].parts.machine
        await fill(cluster, history=88)
        assert machine.store.compaction.finished_revision > 0
        assert len(pauses) == 11
