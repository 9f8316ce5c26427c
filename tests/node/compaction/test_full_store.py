"""A store that fills with history: `--compact-when-full`, and what the operator is told."""

from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
import trio

from tests.node.logs import Log
from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.node.compaction import when_full
from trioetcd.node.space.quota_monitor import INTERVAL_SECONDS
from trioetcd.scheduling.slicing import run_to_completion
from trioetcd.storage.mvcc.usage import estimate_usage, measure_history
from trioetcd.testing.cluster import MemoryCluster

QUOTA = 1_000_000
VALUE = bytes(10_000)


async def write(cluster: MemoryCluster, keys: list[str], *, pause_seconds: float = 0.1) -> None:
    for key in keys:
        await cluster.client.put(key, VALUE)
        await trio.sleep(pause_seconds)


def live_keys(count: int) -> list[str]:
    return [f"live/{number}" for number in range(count)]


def machine_of(cluster: MemoryCluster):
    return cluster.members[0].parts.machine


@pytest.mark.parametrize(("live_count", "revisions_kept_min"), [(0, 70), (60, 12), (80, 4)])
async def test_updates_never_fail_and_when_full_stays(
    autojump_clock: object, tmp_path: Path, live_count: int, revisions_kept_min: int
) -> None:
    log = Log(tmp_path)
    async with MemoryCluster(3, quota_backend_bytes=QUOTA, compact_when_full=True, log=log.logger) as cluster:
        await write(cluster, live_keys(live_count))
        store = machine_of(cluster).store
        for _ in range(200):
            await write(cluster, ["hot"])
            assert store.compact_revision < 0 or store.revision - store.compact_revision >= revisions_kept_min
        await cluster.wait_converged()
        assert {member.parts.machine.store.compact_revision for member in cluster.members} == {store.compact_revision}
        assert not log.lines("NOSPACE")
        warnings = log.lines("compacted the oldest history")
        assert {line["level"] for line in warnings} == {"warn"}
        assert warnings[-1]["revision"] == store.compact_revision


async def test_an_alarm_that_history_caused_clears_without_an_operator(autojump_clock: object) -> None:
    async with MemoryCluster(1, quota_backend_bytes=QUOTA, compact_when_full=False) as cluster:
        with pytest.raises(EtcdError, match="database space exceeded"):
            await write(cluster, ["hot"] * 200)
        await trio.sleep(60)
        assert machine_of(cluster).store.compact_revision < 0
        member = cluster.members[0]
        await member.stop()
        member.config = replace(member.config, compact_when_full=True)
        await member.start()
        await trio.sleep(2 * INTERVAL_SECONDS)
        await member.client.put("hot", VALUE)


async def test_a_large_write_that_raises_the_alarm_early_succeeds_when_retried(autojump_clock: object) -> None:
    async with MemoryCluster(3, quota_backend_bytes=QUOTA, compact_when_full=True) as cluster:
        await write(cluster, ["hot"] * 85)
        with pytest.raises(EtcdError, match="database space exceeded"):
            await cluster.client.put("large", bytes(200_000))
        await trio.sleep(2 * INTERVAL_SECONDS)
        await cluster.client.put("large", bytes(200_000))


async def test_history_is_kept_while_live_data_fills_the_quota(autojump_clock: object, tmp_path: Path) -> None:
    log = Log(tmp_path)
    async with MemoryCluster(1, quota_backend_bytes=QUOTA, compact_when_full=True, log=log.logger) as cluster:
        await write(cluster, live_keys(92))
        with pytest.raises(EtcdError, match="database space exceeded"):
            await write(cluster, ["hot"] * 20)
        await trio.sleep(60)
        assert machine_of(cluster).store.compact_revision < 0
        assert len(log.lines("compaction would not free enough")) == 1

        await cluster.client.delete("live/", prefix=True)  # the remedy in that warning
        await trio.sleep(3 * INTERVAL_SECONDS)
        await write(cluster, ["hot"] * 20)


async def test_deletions_that_the_last_compaction_kept_are_not_taken_for_live_data(autojump_clock: object) -> None:
    async with MemoryCluster(1, quota_backend_bytes=QUOTA, compact_when_full=True) as cluster:
        for number in range(30):
            await cluster.client.put(f"gone/{number:010000}", "")
        deleted = await cluster.client.delete("gone/", prefix=True)
        await cluster.client.compact(deleted.header.revision, physical=True)
        await write(cluster, [*live_keys(60), *["hot"] * 30])


async def test_a_deletion_can_be_undone_for_ten_minutes(autojump_clock: object) -> None:
    async with MemoryCluster(1, quota_backend_bytes=QUOTA) as cluster:
        await write(cluster, live_keys(92))
        await trio.sleep(120)
        await cluster.client.delete("live/", prefix=True)
        await cluster.client.put("later", "")
        await trio.sleep(when_full.KEPT_SECONDS)
        assert machine_of(cluster).store.compact_revision < 0
        await trio.sleep(when_full.KEPT_SECONDS)
        assert machine_of(cluster).store.compact_revision > 0


async def test_an_operators_alarm_compacts_nothing(autojump_clock: object) -> None:
    async with MemoryCluster(1, quota_backend_bytes=QUOTA, compact_when_full=True) as cluster:
        await write(cluster, ["hot"] * 85)
        await cluster.client.call(m.AlarmRequest(action=m.AlarmAction.ACTIVATE, alarm=m.AlarmType.NOSPACE))
        await trio.sleep(60)
        assert machine_of(cluster).store.compact_revision < 0


@pytest.mark.parametrize("seed", range(5))
async def test_the_measured_history_is_exactly_what_a_compaction_frees(autojump_clock: object, seed: int) -> None:
    random = Random(seed)
    async with MemoryCluster(1) as cluster:
        machine = machine_of(cluster)
        await cluster.client.put("ballast", bytes(20_000))  # usage has a minimum
        for _ in range(6):
            for _ in range(40):
                key = f"k/{random.randrange(8)}"
                if random.random() < 0.2:
                    await cluster.client.delete(key[: random.choice([2, 3, 3])], prefix=True)
                else:
                    await cluster.client.put(key, bytes(random.randrange(2000)))
            history = run_to_completion(measure_history(machine.store, records_per_slice=3))
            wanted = random.randint(1, history.size_bytes)
            revision, freed = history.find_revision(wanted)
            before = machine.used_bytes
            await cluster.client.compact(revision, physical=True)
            assert before - machine.used_bytes == freed >= wanted
            assert history.find_revision(freed)[0] == revision


async def test_the_quota_warning_separates_history_from_live_data(autojump_clock: object, tmp_path: Path) -> None:
    log = Log(tmp_path)
    async with MemoryCluster(1, quota_backend_bytes=QUOTA, log=log.logger) as cluster:
        await write(cluster, [*live_keys(10), *(f"gone/{number}" for number in range(40))], pause_seconds=0)
        await cluster.client.delete("gone/", prefix=True)
        await cluster.client.put("churn/x", bytes(250_000))
        await cluster.client.put("churn/x", "small")
        await trio.sleep(2 * INTERVAL_SECONDS)
    (warning,) = log.lines("of its quota")
    assert [line.split()[0] for line in warning["largest"]] == ["gone/*", "churn/*", "live/*"]
    assert warning["largest"][1:] == ["churn/* 250091 (250043 history)", "live/* 100420 (0 history)"]
    assert warning["history-bytes"] == pytest.approx(655_000, rel=0.01)


async def test_sampling_does_not_miss_a_single_busy_key_among_many(autojump_clock: object) -> None:
    async with MemoryCluster(1) as cluster:
        for start in range(0, 20_040, 120):
            puts = [m.RequestOp(request_put=m.PutRequest(key=b"many/%d" % n)) for n in range(start, start + 120)]
            await cluster.client.call(m.TxnRequest(success=puts))
        await cluster.client.put("x/1", "")
        await write(cluster, ["y/busy"] * 200, pause_seconds=0)  # at an odd position, which the sample skips
        store = machine_of(cluster).store
        history = run_to_completion(measure_history(store))
        (largest,) = run_to_completion(estimate_usage(store, history, 1))
        assert largest.prefix == b"y/"
