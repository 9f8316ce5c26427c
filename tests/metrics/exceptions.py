"""The metrics that the comparison with etcd leaves to other tests."""

AFTER_UNUSUAL_REQUESTS = {
    "etcd_debugging_server_alarms": {"server_id": "a", "alarm_type": "NOSPACE"},
    "etcd_server_healthcheck": {"type": "livez", "name": "serializable_read"},
    "etcd_server_healthchecks_total": {"type": "livez", "status": "success"},
    "etcd_server_learner_promote_failures": {"Reason": "etcdserver: member not found"},
    "etcd_network_server_stream_failures_total": {"API": "watch", "Type": "receive"},
    "etcd_debugging_store_reads_total": {"action": "get"},
    "etcd_debugging_store_writes_total": {"action": "delete"},
    "etcd_debugging_store_expires_total": {},
    "etcd_debugging_store_watch_requests_total": {},
    "etcd_debugging_store_watchers": {},
}
DURING_A_SNAPSHOT = (
    "etcd_network_snapshot_send_inflights_total",
    "etcd_network_snapshot_receive_inflights_total",
    "etcd_server_snapshot_apply_in_progress_total",
)
TESTED_SEPARATELY = (*AFTER_UNUSUAL_REQUESTS, *DURING_A_SNAPSHOT)
