"""The flags of `trioetcd serve`, with the names, defaults and meanings of etcd 3.7. The 3.5 names also work.

Unsupported etcd flags are listed in `unserved`. Every flag has environment variables: `--data-dir` can be set as
`ETCD_DATA_DIR` or `TRIOETCD_DATA_DIR`.
"""

from __future__ import annotations

from typing import Final

from trioetcd.config.flag import Flag, Kind, Standing
from trioetcd.config.unserved import IGNORED, REFUSED

__all__ = ["AUTH", "BY_NAME", "CLUSTERING", "FLAGS", "MEMBER", "OPERATION", "SECTIONS", "SECURITY"]
__all__ += ["Flag", "Kind", "Standing"]

MEMBER: Final = (
    Flag("name", "default", "The member's name, unique in its cluster."),
    Flag("data-dir", "", "Where its data is. The default is NAME.trioetcd.", Kind.PATH),
    Flag("wal-dir", "", "Where its write-ahead log is, when not in the data directory.", Kind.PATH),
    Flag("snapshot-count", "100000", "Applied entries between two snapshots.", Kind.INTEGER),
    Flag("heartbeat-interval", "100", "Milliseconds between two heartbeats: one Raft tick.", Kind.INTEGER),
    Flag("election-timeout", "1000", "Milliseconds without a leader before an election.", Kind.INTEGER),
    Flag("initial-election-tick-advance", "true", "Shorten the first election's wait at start.", Kind.BOOLEAN),
    Flag("config-file", "", "A YAML file with all settings; flags and variables have no effect then.", Kind.PATH),
    Flag("listen-peer-urls", "http://localhost:2380", "Where to listen for other members.", Kind.URLS),
    Flag("listen-client-urls", "http://localhost:2379", "Where to listen for clients.", Kind.URLS),
    Flag(
        "listen-client-http-urls",
        "",
        "Where to serve JSON and pages alone; --listen-client-urls then has gRPC alone.",
        Kind.URLS,
    ),
    Flag("listen-metrics-urls", "", "Where to serve metrics and health besides; nothing else is there.", Kind.URLS),
    Flag("socket-reuse-port", "false", "Let another process listen at the same TCP ports.", Kind.BOOLEAN),
    Flag("socket-reuse-address", "false", "Listen at a port that was just let go; here always so.", Kind.BOOLEAN),
    Flag("enable-grpc-gateway", "true", "Serve the v3 API as JSON, too.", Kind.BOOLEAN),
    Flag("cors", "*", "Origins whose pages may call: http://HOST:PORT,... The default is all."),
    Flag("host-whitelist", "*", "Names in the Host field that are answered: HOST,... The default is all."),
    Flag("max-snapshots", "5", "Snapshot files to keep; 0 keeps all.", Kind.INTEGER),
    Flag("max-wals", "5", "Write-ahead log files to keep; 0 keeps all.", Kind.INTEGER),
    Flag("max-txn-ops", "128", "Operations a transaction may hold.", Kind.INTEGER),
    Flag("max-request-bytes", "1572864", "Size of the largest request.", Kind.INTEGER),
    Flag(
        "quota-backend-bytes",
        "0",
        "Size of the database above which writes are refused; 0 is 2 GiB, below 0 none.",
        Kind.INTEGER,
    ),
    Flag("memory-budget-bytes", "67108864", "Memory for the record cache and the in-memory Raft log.", Kind.INTEGER),
    Flag("quota-alarm-auto-disarm", "true", "End the alarm NOSPACE once there is room again.", Kind.BOOLEAN),
    Flag(
        "auto-compaction-retention",
        "0",
        "History to keep: a duration or hours (periodic), a number (revision). 0 keeps all that clients leave.",
    ),
    Flag("auto-compaction-mode", "periodic", "What auto-compaction-retention is.", choices=("periodic", "revision")),
    Flag(
        "max-concurrent-streams",
        "4294967295",
        "Calls that run at once, a gRPC connection or over JSON altogether; more wait. 0 is no limit.",
        Kind.INTEGER,
    ),
    Flag(
        "grpc-keepalive-min-time",
        "5s",
        "How often a gRPC client may ping; one that does more is sent away.",
        Kind.DURATION,
    ),
    Flag("grpc-keepalive-interval", "2h", "Ping a gRPC client that says nothing for so long.", Kind.DURATION),
    Flag("grpc-keepalive-timeout", "20s", "Take a gRPC client for gone that does not answer a ping.", Kind.DURATION),
)

CLUSTERING: Final = (
    Flag("initial-advertise-peer-urls", "http://localhost:2380", "Where other members reach this one.", Kind.URLS),
    Flag("initial-cluster", "", "All members at the start: NAME=URL,... The default is this member alone."),
    Flag("initial-cluster-state", "new", "new, or existing to join one.", choices=("new", "existing")),
    Flag("initial-cluster-token", "etcd-cluster", "Keeps clusters apart whose members have the same names and URLs."),
    Flag("strict-reconfig-check", "true", "Refuse changes of the members that endanger the quorum.", Kind.BOOLEAN),
    Flag("experimental-max-learners", "1", "The maximum number of learners in the cluster.", Kind.INTEGER),
    Flag("advertise-client-urls", "http://localhost:2379", "Where clients reach this member.", Kind.URLS),
    Flag("discovery-srv", "", "Take the members from the SRV records of this domain."),
    Flag("discovery-srv-name", "", "The service is _etcd-server-NAME in place of _etcd-server."),
    Flag("discovery-srv-nameserver", "", "The DNS server to ask, IP or IP:PORT. The default is the machine's."),
    Flag("discovery-endpoints", "", "Take the members from the keys of another cluster, at these client URLs."),
    Flag("discovery-token", "", "Under which token the new cluster's members meet there."),
    Flag("discovery-dial-timeout", "2s", "How long a connection there may take to open.", Kind.DURATION),
    Flag("discovery-request-timeout", "5s", "How long a request there may take.", Kind.DURATION),
    Flag("discovery-insecure-transport", "true", "Endpoints without a scheme are http, not https.", Kind.BOOLEAN),
    Flag("discovery-insecure-skip-tls-verify", "false", "Do not verify that cluster's certificate.", Kind.BOOLEAN),
    Flag("discovery-cacert", "", "Verify that cluster by this CA bundle.", Kind.PATH),
    Flag("discovery-cert", "", "The certificate to show to that cluster.", Kind.PATH),
    Flag("discovery-key", "", "The key of discovery-cert.", Kind.PATH),
    Flag("discovery-user", "", "The user there: NAME, or NAME:PASSWORD.", Kind.SECRET),
    Flag("discovery-password", "", "That user's password.", Kind.SECRET),
    Flag(
        "discovery-fallback",
        "exit",
        "What to do when a discovery fails: exit, also where etcd 3.5's default, proxy, is given.",
        choices=("exit", "proxy"),
    ),
    Flag("pre-vote", "true", "Ask for votes before an election disturbs anyone.", Kind.BOOLEAN),
)

OPERATION: Final = (
    Flag("feature-gates", "", "Switches by the names of etcd 3.6: InitialCorruptCheck=true,LeaseCheckpoint=true,..."),
    Flag("log-level", "info", "What to log.", choices=("debug", "info", "warn", "error", "panic", "fatal")),
    Flag(
        "log-format",
        "auto",
        "How to log: JSON lines, or lines for people (console), which is the default on a terminal.",
        choices=("auto", "json", "console"),
    ),
    Flag("log-outputs", "default", "Where to log: stderr (the default), stdout, systemd/journal, or files."),
    Flag("enable-v2", "false", "Serve etcd's v2 API as well.", Kind.BOOLEAN),
    Flag("enable-log-rotation", "false", "Replace the log's file when it is large.", Kind.BOOLEAN),
    Flag(
        "log-rotation-config-json",
        '{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}',
        "When: MB. How long old files are kept: days, and how many; 0 is for ever, and all.",
    ),
    Flag(
        "metrics",
        "basic",
        "extensive: also how long each RPC takes, which costs each call some microseconds.",
        choices=("basic", "extensive"),
    ),
    Flag(
        "experimental-warning-unary-request-duration",
        "300ms",
        "Log requests that take longer, with where the time went; 0 is never.",
        Kind.DURATION,
    ),
    Flag(
        "experimental-warning-apply-duration",
        "100ms",
        "Log entries that take longer to apply; 0 is never.",
        Kind.DURATION,
    ),
    Flag(
        "experimental-enable-distributed-tracing",
        "false",
        "Send traces of calls to an OpenTelemetry collector.",
        Kind.BOOLEAN,
    ),
    Flag("experimental-distributed-tracing-address", "localhost:4317", "The collector, which takes OTLP over gRPC."),
    Flag("experimental-distributed-tracing-service-name", "etcd", "The service that the traces are of."),
    Flag("experimental-distributed-tracing-instance-id", "", "The member, in the traces."),
    Flag(
        "experimental-distributed-tracing-sampling-rate",
        "0",
        "Of how many calls in a million, beside those that their clients trace.",
        Kind.INTEGER,
    ),
    Flag("audit-log", "", "A file for a line on each write, login, and change of users and members.", Kind.PATH),
    Flag("enable-ui", "false", "Serve a page at /ui: members, live plots, a browser for keys.", Kind.BOOLEAN),
    Flag("experimental-memory-mlock", "false", "Keep the member's memory from being swapped out.", Kind.BOOLEAN),
    Flag("enable-pprof", "false", "Serve CPU profiles for `go tool pprof` at /debug/pprof/.", Kind.BOOLEAN),
    Flag(
        "force-new-cluster",
        "false",
        "For a member whose cluster has lost its quorum for good: go on with its data, without the others.",
        Kind.BOOLEAN,
    ),
    Flag(
        "unsafe-no-fsync",
        "false",
        "Do not wait for the disk. A power failure then loses writes, and maybe the member: for tests alone.",
        Kind.BOOLEAN,
    ),
    Flag(
        "http-engine",
        "auto",
        "What parses clients' HTTP. auto is httptools.",
        choices=("auto", "httptools", "h11"),
    ),
    Flag("busy-poll", "true", "Poll for a moment before sleeping, where no one else wants the CPU.", Kind.BOOLEAN),
    Flag(
        "experimental-watch-progress-notify-interval",
        "0s",
        "Time between two progress notices of an idle watch; 0 is 10m.",
        Kind.DURATION,
    ),
    Flag(
        "experimental-enable-lease-checkpoint",
        "false",
        "Record what is left of long leases, so that a change of the leader does not begin them anew.",
        Kind.BOOLEAN,
    ),
    Flag(
        "experimental-enable-lease-checkpoint-persist",
        "false",
        "Keep those records over restarts; here they always are.",
        Kind.BOOLEAN,
    ),
    Flag(
        "experimental-initial-corrupt-check",
        "false",
        "Compare the keys with the other members' before serving clients.",
        Kind.BOOLEAN,
    ),
    Flag(
        "experimental-corrupt-check-time",
        "0s",
        "Time between two comparisons of the members' keys by the leader; 0 is never.",
        Kind.DURATION,
    ),
    Flag(
        "experimental-compact-hash-check-enabled",
        "false",
        "Compare the members' keys after compactions.",
        Kind.BOOLEAN,
    ),
    Flag(
        "experimental-compact-hash-check-time",
        "1m",
        "How often the leader looks whether there was a compaction.",
        Kind.DURATION,
    ),
    Flag(
        "experimental-snapshot-catchup-entries",
        "5000",
        "Entries kept behind a snapshot for slow followers.",
        Kind.INTEGER,
    ),
)

AUTH: Final = (
    Flag("auth-token", "simple", "Tokens: simple, or jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=10m."),
    Flag("auth-token-ttl", "300", "Seconds that a simple token lives without being used.", Kind.INTEGER),
    Flag("bcrypt-cost", "10", "How hard passwords are to guess: 4 to 31, each twice as hard.", Kind.INTEGER),
)

SECURITY: Final = (
    Flag(
        "cert-file",
        "",
        "The certificate for clients at https URLs, in PEM; those that signed it may follow.",
        Kind.PATH,
    ),
    Flag("key-file", "", "Its private key, without a password.", Kind.PATH),
    Flag("trusted-ca-file", "", "Who signs clients' certificates; given, each client must have one.", Kind.PATH),
    Flag("client-cert-auth", "false", "Ask clients for a certificate; over gRPC its CN is the user.", Kind.BOOLEAN),
    Flag("client-crl-file", "", "Clients' certificates that were revoked.", Kind.PATH),
    Flag("client-cert-allowed-cn", "", "Common names that clients' certificates may have: NAME,..."),
    Flag("client-cert-allowed-hostname", "", "Hosts that clients' certificates may be for: HOST,..."),
    Flag("client-cert-file", "", "What the member would show at its own client URLs, which it never calls.", Kind.PATH),
    Flag("client-key-file", "", "The key of client-cert-file.", Kind.PATH),
    Flag("auto-tls", "false", "Without a cert-file, make a certificate for clients.", Kind.BOOLEAN),
    Flag("peer-cert-file", "", "The certificate between members, in PEM.", Kind.PATH),
    Flag("peer-key-file", "", "Its private key, without a password.", Kind.PATH),
    Flag("peer-trusted-ca-file", "", "Who signs members' certificates; given, each member must have one.", Kind.PATH),
    Flag("peer-client-cert-auth", "false", "Ask members that connect for a certificate.", Kind.BOOLEAN),
    Flag(
        "peer-client-cert-file",
        "",
        "What to show to members that this one connects to, if not peer-cert-file.",
        Kind.PATH,
    ),
    Flag("peer-client-key-file", "", "The key of peer-client-cert-file.", Kind.PATH),
    Flag("peer-crl-file", "", "Members' certificates that were revoked.", Kind.PATH),
    Flag("peer-cert-allowed-cn", "", "Common names that members' certificates may have: NAME,..."),
    Flag("peer-cert-allowed-hostname", "", "Hosts that members' certificates may be for: HOST,..."),
    Flag("peer-auto-tls", "false", "Without a peer-cert-file, make a certificate for members.", Kind.BOOLEAN),
    Flag(
        "experimental-peer-skip-client-san-verification",
        "false",
        "Do not compare the hosts in members' certificates with where they connect from.",
        Kind.BOOLEAN,
    ),
    Flag("self-signed-cert-validity", "1", "Years that certificates made here are valid.", Kind.INTEGER),
    Flag("cipher-suites", "", "What TLS 1.2 may use, by Go's names: TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,..."),
    Flag("tls-min-version", "TLS1.2", "The lowest version of TLS: TLS1.2 or TLS1.3."),
    Flag("tls-max-version", "", "The highest version of TLS; the default is the highest there is."),
)

SECTIONS: Final = {
    "Member": MEMBER,
    "Clustering": CLUSTERING,
    "Security": SECURITY,
    "Auth": AUTH,
    "Operation": OPERATION,
}
"""The supported flags, grouped as in `--help` and the documentation."""

FLAGS: Final = {flag.name: flag for rows in (*SECTIONS.values(), REFUSED, IGNORED) for flag in rows}
BY_NAME: Final = {name: flag for flag in FLAGS.values() for name in flag.names}
"""All flags, by each of their names."""
