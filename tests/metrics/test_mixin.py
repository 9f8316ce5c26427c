"""With `--metrics=extensive`, every metric that etcd's monitoring mixin uses exists and is updated."""

from collections.abc import Mapping
from contextlib import suppress

import trio
from prometheus_client.parser import text_string_to_metric_families
from trio.testing import MockClock

from trioetcd.client import EtcdError
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

Samples = Mapping[tuple[str, frozenset[tuple[str, str]]], float]

# The metrics and label selectors of etcd 3.7's mixin. Each value must change under a short workload.
MOVES = (
    ("etcd_server_proposals_committed_total", {}),
    ("etcd_server_proposals_applied_total", {}),
    ("etcd_server_proposals_failed_total", {}),
    ("etcd_server_leader_changes_seen_total", {}),
    ("etcd_mvcc_db_total_size_in_bytes", {}),
    ("etcd_mvcc_db_total_size_in_use_in_bytes", {}),
    ("etcd_disk_wal_fsync_duration_seconds_bucket", {"le": "+Inf"}),
    ("etcd_disk_backend_commit_duration_seconds_bucket", {"le": "+Inf"}),
    ("etcd_network_peer_round_trip_time_seconds_bucket", {"le": "+Inf"}),
    ("etcd_network_peer_sent_failures_total", {}),
    ("etcd_network_peer_sent_bytes_total", {}),
    ("etcd_network_peer_received_bytes_total", {}),
    ("etcd_network_client_grpc_received_bytes_total", {}),
    ("etcd_network_client_grpc_sent_bytes_total", {}),
    ("grpc_server_started_total", {"grpc_type": "unary"}),
    ("grpc_server_handled_total", {"grpc_type": "unary", "grpc_code": "OK"}),
    ("grpc_server_handled_total", {"grpc_code": "Unavailable"}),
    ("grpc_server_started_total", {"grpc_service": "etcdserverpb.Watch", "grpc_type": "bidi_stream"}),
    ("grpc_server_started_total", {"grpc_service": "etcdserverpb.Lease", "grpc_type": "bidi_stream"}),
    ("grpc_server_handling_seconds_bucket", {"grpc_type": "unary", "grpc_method": "Put", "le": "+Inf"}),
    ("grpc_server_handling_seconds_sum", {"grpc_type": "bidi_stream", "grpc_method": "Watch"}),
    # Metrics used by other dashboards, such as OpenShift's.
    ("grpc_server_msg_received_total", {"grpc_service": "etcdserverpb.Watch"}),
    ("grpc_server_msg_sent_total", {"grpc_service": "etcdserverpb.Watch"}),
    ("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_bucket", {"le": "+Inf"}),
    ("etcd_debugging_snap_save_total_duration_seconds_bucket", {"le": "+Inf"}),
)
STANDS = ("etcd_server_has_leader", "etcd_server_quota_backend_bytes", "process_resident_memory_bytes")


def read(member: MemoryMember) -> Samples:
    families = text_string_to_metric_families(member.view.metrics_text().decode())
    return {
        (sample.name, frozenset(sample.labels.items())): sample.value
        for family in families
        for sample in family.samples
    }


def total(samples: Samples, name: str, labels: Mapping[str, str]) -> float:
    found = [
        value for (one, having), value in samples.items() if one == name and labels.items() <= dict(having).items()
    ]
    assert found, f"no sample of metric {name} has the labels {labels}"
    return sum(found)


async def test_metrics_used_by_the_etcd_monitoring_mixin_exist_and_are_updated(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, metrics="extensive", snapshot_count=5) as cluster:
        leader = await cluster.wait_leader()
        client = leader.client
        async with client.watch("ends"):
            await trio.sleep(1)
        async with client.lease(10), client.watch("a"):
            await client.put("first", "x")
            before = read(leader)
        other = cluster.others(leader)[0]
        await client.put("key", "value" * 10_000)
        async with client.lease(10), client.watch("a") as watch:
            await client.put("a", "b")
            changed = await anext(watch)
            await client.compact(changed.kv.mod_revision)
            await trio.sleep(10)
        await other.kill()
        await trio.sleep(10)
        third = next(member for member in cluster.members if member not in (leader, other))
        cluster.isolate(leader)
        with trio.move_on_after(12):
            with suppress(EtcdError):
                await client.put("lost", "x")
        cluster.heal()
        await other.start()
        await cluster.wait_leader()
        await third.client.put("again", "x")
        await cluster.wait_converged()
        after = read(leader)
        still = [(name, labels) for name, labels in MOVES if total(after, name, labels) <= total(before, name, labels)]
        assert still == []
        assert all(total(after, name, {}) > 0 for name in STANDS)
        assert total(after, "etcd_server_proposals_pending", {}) == 0
