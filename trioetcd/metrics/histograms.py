"""Exports `Durations` under etcd's metric names and labels.

The text is formatted directly. There are about a thousand lines, and prometheus_client would block the event loop
several times as long.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from trioetcd.metrics.durations import Durations, Histogram
from trioetcd.metrics.source import PeerMetrics

_WATCH: Final = "etcd_debugging_server_watch_send_loop"
_MVCC: Final = "etcd_debugging_mvcc"
_SUCCESS: Final = {True: 'success="true"', False: 'success="false"'}
_ETCD_OPERATIONS: Final = {
    "Compact": "Compaction",
    "LeasesRemaining": "LeaseCheckpoint",
    "MemberAttributes": "ClusterMemberAttrSet",
    "DowngradeSet": "DowngradeInfoSet",
    "TokenGranted": "Authenticate",
}


def histograms_text(durations: Durations, peers: Sequence[PeerMetrics]) -> bytes:
    families = [family_text(name, text, {"": histogram}) for histogram, name, text in _unlabeled(durations)]
    return "".join((*families, *_labeled(durations, peers))).encode()


def family_text(name: str, documentation: str, series: Mapping[str, Histogram]) -> str:
    """Format one family. The keys of `series` are formatted labels, and the end of `name` selects the unit."""
    scale = 1000 if name.endswith("_milliseconds") else 1
    lines = [f"# HELP {name} {documentation}\n# TYPE {name} histogram\n"]
    for labels, histogram in series.items():
        *buckets, (_, total) = histogram.buckets()
        bucket, braced = (f"{name}_bucket{{{labels},le=", f"{{{labels}}}") if labels else (f"{name}_bucket{{le=", "")
        lines += [f'{bucket}"{bound * scale:.9g}"}} {count}\n' for bound, count in buckets]
        lines.append(f'{bucket}"+Inf"}} {total}\n')
        lines.append(f"{name}_count{braced} {total}\n{name}_sum{braced} {histogram.sum_seconds * scale:.15g}\n")
    return "".join(lines)


def _unlabeled(d: Durations) -> Sequence[tuple[Histogram, str, str]]:
    return (
        (d.wal_write, "etcd_disk_wal_write_duration_seconds", "WAL write latency, excluding the fsync."),
        (d.wal_fsync, "etcd_disk_wal_fsync_duration_seconds", "WAL fsync latency."),
        (d.backend_commit, "etcd_disk_backend_commit_duration_seconds", "Time to write a batch to the database."),
        (d.defragment, "etcd_disk_backend_defrag_duration_seconds", "Time to defragment the database."),
        (d.backup, "etcd_disk_backend_snapshot_duration_seconds", "Time to stream a snapshot to a client."),
        (d.compaction, f"{_MVCC}_db_compaction_total_duration_milliseconds", "Time to finish a compaction."),
        (d.compaction_db_pause, f"{_MVCC}_db_compaction_pause_duration_milliseconds", "Pauses to hash records."),
        (d.compaction_index_pause, f"{_MVCC}_index_compaction_pause_duration_milliseconds", "Pauses to prune keys."),
        (d.hash, "etcd_mvcc_hash_duration_seconds", "Time to compute a Hash response."),
        (d.hash_kv, "etcd_mvcc_hash_rev_duration_seconds", "Time to compute a HashKV response."),
        (d.snapshot, "etcd_debugging_snap_save_total_duration_seconds", "Time to take a Raft snapshot."),
        (d.snapshot_fsync, "etcd_snap_fsync_duration_seconds", "Time to write and sync a Raft snapshot file."),
        (d.received_snapshot, "etcd_snap_db_save_total_duration_seconds", "Time to store a received database."),
        (d.received_snapshot_fsync, "etcd_snap_db_fsync_duration_seconds", "Time to sync a received database."),
        (d.watch_events, f"{_WATCH}_watch_stream_duration_seconds", "Time to send a response with events."),
        (d.watch_per_event, f"{_WATCH}_watch_stream_duration_per_event_seconds", "Mean time to send an event."),
        (d.watch_control, f"{_WATCH}_control_stream_duration_seconds", "Time to send a create or cancel response."),
        (d.watch_progress, f"{_WATCH}_progress_duration_seconds", "Time to send a progress notification."),
        (d.lease_ttl, "etcd_debugging_lease_ttl_total", "TTLs of granted leases, in seconds."),
    )


def _labeled(durations: Durations, peers: Sequence[PeerMetrics]) -> Iterator[str]:
    requests = {
        f'{success},type="{_etcd_name(rpc)}"': histogram
        for ok, success in _SUCCESS.items()
        for rpc, histogram in durations.request[ok].items()
    }
    applies = {
        f'op="{_etcd_name(op.__name__)}",{success},version="v3"': histogram
        for ok, success in _SUCCESS.items()
        for op, histogram in durations.apply[ok].items()
    }
    ranges = {success: durations.range[ok] for ok, success in _SUCCESS.items()}
    sends = {f'To="{peer.peer_id:x}"': peer.snapshot_sends for peer in peers if peer.snapshot_sends}
    receives = {f'From="{peer.peer_id:x}"': peer.snapshot_receives for peer in peers if peer.snapshot_receives}
    yield family_text("etcd_server_request_duration_seconds", "Latency of unary requests.", requests)
    yield family_text("etcd_server_apply_duration_seconds", "Time to apply a committed request.", applies)
    yield family_text("etcd_server_range_duration_seconds", "Time to run a Range request in the store.", ranges)
    yield family_text("etcd_network_snapshot_send_total_duration_seconds", "Time to send a snapshot.", sends)
    yield family_text("etcd_network_snapshot_receive_total_duration_seconds", "Time to receive a snapshot.", receives)


def _etcd_name(name: str) -> str:
    if name.startswith(("User", "Role")):
        return f"Auth{name}"
    return _ETCD_OPERATIONS.get(name, name.removesuffix("Request"))
