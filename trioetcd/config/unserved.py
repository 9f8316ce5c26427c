"""The etcd flags that trioetcd does not support, each with the reason.

A flag is rejected if ignoring it would change behavior that the operator relies on. Other flags are ignored with a
warning. A flag set to its default is accepted silently, because configuration files often list defaults.
"""

import re
from typing import Final

from trioetcd.config.flag import Flag, Kind, Support

_BBOLT: Final = "The storage engine is LevelDB, not bbolt."
_NO_PROXY: Final = "There is no v2 proxy."
_GO_FLAG: Final = "Also ignored by etcd."


_SWITCHES: Final = frozenset({"true", "false"})


def _row(support: Support, name: str, default: str, reason: str) -> Flag:
    is_duration = re.fullmatch("[0-9]+(s|ms|m)", default)
    kind = Kind.BOOLEAN if default in _SWITCHES else Kind.DURATION if is_duration else Kind.TEXT
    return Flag(name, default, reason, kind, support=support)


REFUSED: Final = tuple(
    _row(Support.REFUSED, *row)
    for row in (
        (
            "discovery",
            "",
            "Discovery over etcd's v2 API was removed in etcd 3.7; list the members in --initial-cluster.",
        ),
        ("discovery-proxy", "", "It applies to --discovery, which was removed in etcd 3.7."),
        ("proxy", "off", "etcd's v2 proxy was removed in etcd 3.6; use `trioetcd grpc-proxy` or `trioetcd gateway`."),
        # Flags from etcd 2.3 to 3.4, which etcd 3.5 also rejects.
        ("addr", "", "Removed in etcd 3.0; use --advertise-client-urls."),
        ("bind-addr", "", "Removed in etcd 3.0; use --listen-client-urls."),
        ("peer-addr", "", "Removed in etcd 3.0; use --initial-advertise-peer-urls."),
        ("peer-bind-addr", "", "Removed in etcd 3.0; use --listen-peer-urls."),
        ("peers", "", "Removed in etcd 2.0; use --initial-cluster."),
        ("peers-file", "", "Removed in etcd 2.0; use --initial-cluster."),
        ("ca-file", "", "Removed in etcd 3.4; use --trusted-ca-file and --client-cert-auth."),
        ("peer-ca-file", "", "Removed in etcd 3.4; use --peer-trusted-ca-file and --peer-client-cert-auth."),
        ("debug", "false", "Removed in etcd 3.5; use --log-level=debug."),
        ("log-output", "", "Removed in etcd 3.5; use --log-outputs."),
        ("log-package-levels", "", "Removed in etcd 3.5; use --log-level."),
        ("experimental-v3demo", "false", "Removed in etcd 3.0, where the v3 API is always on."),
        ("experimental-gRPC-addr", "", "Removed in etcd 3.0; gRPC is served at --listen-client-urls."),
        ("experimental-auto-compaction-retention", "0", "Removed in etcd 3.0; use --auto-compaction-retention."),
    )
)

REFUSED_EVERYWHERE: Final = frozenset({"discovery", "discovery-proxy", "proxy", "ca-file", "peer-ca-file"})
"""Ignoring these would start the wrong cluster, or admit connections without a certificate. Like etcd, trioetcd rejects
the other removed flags only on the command line, because old files and environments often still set them."""

IGNORED: Final = tuple(
    _row(Support.IGNORED, *row)
    for row in (
        ("backend-bbolt-freelist-type", "map", _BBOLT),
        ("backend-batch-interval", "0s", "Database writes are batched automatically."),
        ("backend-batch-limit", "0", "Database writes are batched automatically."),
        ("raft-read-timeout", "5s", "Peer connection timeouts grow with --election-timeout; raise that instead."),
        ("raft-write-timeout", "5s", "Peer connection timeouts grow with --election-timeout; raise that instead."),
        ("logger", "zap", "Logs always use zap's format."),
        ("experimental-enable-v2v3", "", "The v2 API has its own key space."),
        ("v2-deprecation", "", "The v2 store is always retained."),
        ("proxy-failure-wait", "5000", _NO_PROXY),
        ("proxy-refresh-interval", "30000", _NO_PROXY),
        ("proxy-dial-timeout", "1000", _NO_PROXY),
        ("proxy-write-timeout", "5000", _NO_PROXY),
        ("proxy-read-timeout", "0", _NO_PROXY),
        ("experimental-compaction-batch-limit", "1000", "Compaction yields to requests automatically."),
        ("experimental-compaction-sleep-interval", "10ms", "Compaction yields to requests automatically."),
        ("experimental-downgrade-check-time", "5s", "A downgrade is detected when it is applied."),
        ("experimental-txn-mode-write-with-shared-buffer", "true", _BBOLT),
        ("experimental-stop-grpc-service-on-defrag", "false", "Defragmentation does not block requests."),
        ("experimental-bootstrap-defrag-threshold-megabytes", "0", "LevelDB reclaims space automatically."),
        ("discovery-keepalive-time", "2s", "The discovery connection is short-lived."),
        ("discovery-keepalive-timeout", "6s", "The discovery connection is short-lived."),
        ("cluster-active-size", "", _GO_FLAG),
        ("cluster-remove-delay", "", _GO_FLAG),
        ("cluster-sync-interval", "", _GO_FLAG),
        ("config", "", _GO_FLAG),
        ("force", "false", _GO_FLAG),
        ("max-result-buffer", "", _GO_FLAG),
        ("max-retry-attempts", "", _GO_FLAG),
        ("peer-heartbeat-interval", "", _GO_FLAG),
        ("peer-election-timeout", "", _GO_FLAG),
        ("retry-interval", "", _GO_FLAG),
        ("snapshot", "false", _GO_FLAG),
        ("v", "false", _GO_FLAG),
        ("vv", "false", _GO_FLAG),
        ("test.coverprofile", "", _GO_FLAG),
        ("test.outputdir", "", _GO_FLAG),
    )
)
