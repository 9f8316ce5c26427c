"""A member warns as its database fills, and disarms its own alarm once space is available."""

from dataclasses import replace
from pathlib import Path

import pytest
import trio

from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.config import LogConfig
from trioetcd.log import make_logger, open_sink
from trioetcd.node.space.quota_monitor import INTERVAL_SECONDS
from trioetcd.scheduling.slicing import run_to_completion
from trioetcd.storage.mvcc.usage import Usage, estimate_usage, measure_history, prefix_of
from trioetcd.testing.cluster import MemoryCluster

QUOTA = 400_000


async def fill(cluster: MemoryCluster, count: int, prefix: str = "app/logs/") -> None:
    for number in range(count):
        await cluster.client.put(f"{prefix}{number % 7}", bytes(10_000))


async def test_a_quota_warning_is_logged_once_per_threshold_and_lists_the_largest_key_prefixes(
    autojump_clock: object, tmp_path: Path
) -> None:
    path = tmp_path / "log"
    log = make_logger(LogConfig(format="json"), sink=open_sink([str(path)]))

    def warnings() -> list[str]:
        return [line for line in path.read_text().splitlines() if "of its quota" in line]

    async with MemoryCluster(1, quota_backend_bytes=QUOTA, compact_when_full=False, log=log) as cluster:
        await fill(cluster, 3, "/registry/pods/default/")
        await fill(cluster, 26)
        await trio.sleep(3 * INTERVAL_SECONDS)
        [warning] = warnings()
        assert "has reached 70%" in warning
        assert "app/logs/* 26" in warning
        assert "/registry/pods/* 3" in warning
        await fill(cluster, 10)
        await trio.sleep(3 * INTERVAL_SECONDS)
        assert "has reached 95%" in warnings()[1]


async def test_the_alarm_clears_once_space_is_free(autojump_clock: object) -> None:
    async with MemoryCluster(3, quota_backend_bytes=QUOTA, compact_when_full=False) as cluster:
        with pytest.raises(EtcdError, match="database space exceeded"):
            await fill(cluster, 50)
        await trio.sleep(2 * INTERVAL_SECONDS)
        assert (await cluster.client.call(m.AlarmRequest())).alarms, "the alarm must stay until space is freed"
        deleted = await cluster.client.delete("app/", prefix=True)
        assert deleted.header is not None
        await cluster.client.compact(deleted.header.revision, physical=True)
        await trio.sleep(2 * INTERVAL_SECONDS)
        assert (await cluster.client.call(m.AlarmRequest())).alarms == []
        await cluster.client.put("k", "v")


async def test_a_manually_raised_nospace_alarm_stays_active_although_space_is_free(autojump_clock: object) -> None:
    async with MemoryCluster(1, quota_backend_bytes=QUOTA) as cluster:
        with pytest.raises(EtcdError, match="database space exceeded"):
            await fill(cluster, 50)
        deleted = await cluster.client.delete("app/", prefix=True)
        assert deleted.header is not None
        member = cluster.members[0].id
        alarm = m.AlarmRequest(action=m.AlarmAction.DEACTIVATE, alarm=m.AlarmType.NOSPACE, memberID=member)
        await cluster.client.call(alarm)
        await cluster.client.compact(deleted.header.revision, physical=True)
        await trio.sleep(2 * INTERVAL_SECONDS)
        await cluster.client.put("k", "v")

        alarm.action = m.AlarmAction.ACTIVATE
        await cluster.client.call(alarm)
        await trio.sleep(3 * INTERVAL_SECONDS)
        with pytest.raises(EtcdError, match="database space exceeded"):
            await cluster.client.put("k", "v")


async def test_the_nospace_alarm_clears_after_a_restart_with_a_larger_quota(autojump_clock: object) -> None:
    async with MemoryCluster(1, quota_backend_bytes=QUOTA) as cluster:
        with pytest.raises(EtcdError, match="database space exceeded"):
            await fill(cluster, 50)
        member = cluster.members[0]
        await member.stop()
        member.config = replace(member.config, quota_backend_bytes=10 * QUOTA)
        await member.start()
        await trio.sleep(2 * INTERVAL_SECONDS)
        await member.client.put("k", "v")


async def test_the_alarm_stays_after_space_is_freed_if_auto_disarm_is_off(autojump_clock: object) -> None:
    async with MemoryCluster(1, quota_backend_bytes=QUOTA, quota_alarm_auto_disarm=False) as cluster:
        with pytest.raises(EtcdError, match="database space exceeded"):
            await fill(cluster, 50)
        deleted = await cluster.client.delete("app/", prefix=True)
        await cluster.client.compact(deleted.header.revision, physical=True)
        await trio.sleep(3 * INTERVAL_SECONDS)
        assert (await cluster.client.call(m.AlarmRequest())).alarms


async def test_sampling_estimates_the_relative_sizes_of_key_prefixes_within_5_percent(autojump_clock: object) -> None:
    async with MemoryCluster(1) as cluster:
        for start in range(0, 12_000, 120):
            puts = [
                m.RequestOp(request_put=m.PutRequest(key=b"%s/x/%d" % (b"ab"[n % 4 == 0 :][:1], n), value=bytes(100)))
                for n in range(start, start + 120)
            ]
            await cluster.client.call(m.TxnRequest(success=puts))
        store = cluster.members[0].parts.machine.store
        history = run_to_completion(measure_history(store))
        a, b = run_to_completion(estimate_usage(store, history, 5))
        assert (a.prefix, b.prefix) == (b"a/x/", b"b/x/")
        assert a.size_bytes == pytest.approx(3 * b.size_bytes, rel=0.05)
        assert run_to_completion(estimate_usage(store, history, 1)) == [Usage(b"a/x/", a.size_bytes, 0)]


@pytest.mark.parametrize(
    ("key", "prefix"),
    [
        (b"/registry/pods/default/x", b"/registry/pods/"),
        (b"app/config/x", b"app/config/"),
        (b"app/x", b"app/"),
        (b"/x", b"/"),
        (b"x", b""),
    ],
)
def test_keys_are_grouped_by_their_first_two_path_segments(key: bytes, prefix: bytes) -> None:
    assert prefix_of(key) == prefix
