"""Converts string settings to a typed `MemberConfig`."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, cast
from urllib.parse import urlsplit

from trioetcd.config.auth import parse_auth_token
from trioetcd.config.auto_compaction import parse_auto_compaction
from trioetcd.config.discovery import discovery_of
from trioetcd.config.errors import ConfigError, Problems
from trioetcd.config.layout import Layout
from trioetcd.config.log_rotation import Rotation, parse_rotation
from trioetcd.config.member import (
    ANY,
    LEASE_CHECKPOINT_INTERVAL_SECONDS,
    PROGRESS_INTERVAL_SECONDS_DEFAULT,
    ClusterState,
    InitialMember,
    LogConfig,
    LogFormat,
    MemberConfig,
    Metrics,
    contradictions,
    parse_initial_cluster,
)
from trioetcd.config.security import client_tls, peer_tls
from trioetcd.config.sources import Settings
from trioetcd.config.tracing import TracingConfig, check_tracing
from trioetcd.config.url import Url, parse_urls
from trioetcd.config.values import boolean, duration_seconds, expanded, integer


def member_config(
    settings: Settings, *, has_log: Callable[[Path], bool] = lambda _: False, data_dir_suffix: str = "trioetcd"
) -> MemberConfig:
    """Build a member's configuration. Raises `ConfigError` listing every problem found.

    `has_log` reports whether a directory contains a WAL. If it does, the member is already initialized, and errors in
    `--initial-cluster` are ignored.
    """
    problems = Problems()
    parts: dict[str, Any] = {}
    for name, make in _PARTS.items():
        with problems.gather():
            parts[name] = make(settings)
    for check in (_require_advertised_client_urls, _require_lease_checkpoints):
        with problems.gather():
            check(settings)
    text = settings.text
    data_dir = Path(text("data-dir") or f"{text('name')}.{data_dir_suffix}")
    wal_dir = Path(text("wal-dir")) if text("wal-dir") else None
    with problems.gather():
        parts["initial_cluster"] = _initial_cluster(settings, Layout(data_dir, wal_dir).wal, has_log)
    missing = {_NAMED_BY.get(name, name.replace("_", "-")) for name in _PARTS if name not in parts}
    try:
        config = MemberConfig(
            name=text("name"),
            data_dir=data_dir,
            wal_dir=wal_dir,
            initial_cluster_token=text("initial-cluster-token"),
            initial_cluster_state=cast("ClusterState", text("initial-cluster-state")),
            strict_reconfig_check=boolean(text("strict-reconfig-check")),
            auto_replace=boolean(text("auto-replace")),
            heartbeat_interval_ms=integer(text("heartbeat-interval")),
            election_timeout_ms=integer(text("election-timeout")),
            initial_election_tick_advance=boolean(text("initial-election-tick-advance")),
            pre_vote=boolean(text("pre-vote")),
            snapshot_count=integer(text("snapshot-count")),
            snapshot_catchup_entries=integer(text("experimental-snapshot-catchup-entries")),
            max_learners=integer(text("experimental-max-learners")),
            max_wals=integer(text("max-wals")),
            max_snapshots=integer(text("max-snapshots")),
            max_request_bytes=integer(text("max-request-bytes")),
            max_txn_ops=integer(text("max-txn-ops")),
            quota_backend_bytes=integer(text("quota-backend-bytes")),
            memory_budget_bytes=integer(text("memory-budget-bytes")),
            quota_alarm_auto_disarm=boolean(text("quota-alarm-auto-disarm")),
            compact_when_full=boolean(text("compact-when-full")),
            max_concurrent_streams=integer(text("max-concurrent-streams")),
            grpc_keepalive_min_seconds=duration_seconds(text("grpc-keepalive-min-time")),
            grpc_keepalive_interval_seconds=duration_seconds(text("grpc-keepalive-interval")),
            grpc_keepalive_timeout_seconds=duration_seconds(text("grpc-keepalive-timeout")),
            initial_corrupt_check=boolean(text("experimental-initial-corrupt-check")),
            corrupt_check_interval_seconds=duration_seconds(text("experimental-corrupt-check-time")) or None,
            compact_hash_check_interval_seconds=duration_seconds(text("experimental-compact-hash-check-time")) or None
            if boolean(text("experimental-compact-hash-check-enabled"))
            else None,
            watch_progress_notify_interval_seconds=duration_seconds(text("experimental-watch-progress-notify-interval"))
            or PROGRESS_INTERVAL_SECONDS_DEFAULT,
            lease_checkpoint_interval_seconds=LEASE_CHECKPOINT_INTERVAL_SECONDS
            if boolean(text("experimental-enable-lease-checkpoint"))
            else None,
            auth_token_ttl_seconds=integer(text("auth-token-ttl")),
            bcrypt_cost=integer(text("bcrypt-cost")),
            socket_reuse_port=boolean(text("socket-reuse-port")),
            enable_grpc_gateway=boolean(text("enable-grpc-gateway")),
            enable_pprof=boolean(text("enable-pprof")),
            memory_mlock=boolean(text("experimental-memory-mlock")),
            force_new_cluster=boolean(text("force-new-cluster")),
            unsafe_no_fsync=boolean(text("unsafe-no-fsync")),
            busy_poll=boolean(text("busy-poll")),
            enable_v2=boolean(text("enable-v2")),
            metrics=cast("Metrics", text("metrics")),
            slow_request_seconds=duration_seconds(text("experimental-warning-unary-request-duration")),
            slow_apply_seconds=duration_seconds(text("experimental-warning-apply-duration")),
            audit_log=Path(text("audit-log")) if text("audit-log") else None,
            enable_ui=boolean(text("enable-ui")),
            ui_cert_auth=boolean(text("ui-cert-auth")),
            **parts,
        )
    except ConfigError as error:
        defaulted = settings.misread | missing  # these fell back to defaults, which can cause spurious errors
        problems.found += [one for one in error.args if not defaulted.intersection(_FLAG.findall(one))]
    problems.found = [*settings.problems, *(_with_origins(one, settings) for one in problems.found)]
    problems.raise_all()
    return config


def _with_origins(problem: str, settings: Settings) -> str:
    """Rewrite an error to use the flag names that the user typed, and to name any variable or file that set them."""

    def as_typed(match: re.Match[str]) -> str:
        setting = settings.values.get(match[1])
        if setting is None or "experimental" in setting.origin.lower():
            return match[0]
        return f"--{match[1].removeprefix('experimental-')}"

    origins = {
        f"--{name} is from {setting.origin}"
        for name in _FLAG.findall(problem)
        if (setting := settings.values.get(name)) is not None
        and setting.is_given
        and not setting.origin.startswith("--")
        and setting.origin not in problem
    }
    return _FLAG.sub(as_typed, f"{problem} ({', '.join(sorted(origins))})" if origins else problem)


def _initial_cluster(settings: Settings, directory: Path, has_log: Callable[[Path], bool]) -> tuple[InitialMember, ...]:
    try:
        members = parse_initial_cluster(settings.text("initial-cluster"))
    except ConfigError:
        if not has_log(directory):
            raise
        return ()
    problems = Problems(contradictions(settings.text("name"), members))
    if problems.found and not has_log(directory):
        problems.raise_all()
    return members


def _more_urls(name: str) -> Callable[[Settings], tuple[Url, ...]]:
    return lambda settings: _urls(settings, name) if settings.text(name) else ()


def _host_whitelist(settings: Settings) -> frozenset[str]:
    return frozenset(part.strip() for part in settings.text("host-whitelist").split(",") if part.strip()) or ANY


def log_config(settings: Settings) -> LogConfig:
    """Build the logging configuration."""
    outputs = tuple(part.strip() for part in settings.text("log-outputs").split(",") if part.strip())
    names = tuple("stderr" if output == "default" else _output(output) for output in outputs) or ("stderr",)
    return LogConfig(
        level=settings.text("log-level"),
        format=cast("LogFormat", settings.text("log-format")),
        outputs=names,
        rotation=_rotation(settings, names),
    )


def _output(text: str) -> str:
    return text if text == "systemd/journal" else expanded(text)


def _rotation(settings: Settings, outputs: tuple[str, ...]) -> Rotation | None:
    """Return the rotation settings. As in etcd, rotation requires a single file as the log output."""
    if not boolean(settings.text("enable-log-rotation")):
        return None
    if len(outputs) != 1 or outputs[0] in ("stderr", "stdout", "systemd/journal"):
        raise ConfigError(f"--enable-log-rotation requires a single file in --log-outputs, not {','.join(outputs)}")
    return parse_rotation(settings.text("log-rotation-config-json"))


def _require_lease_checkpoints(settings: Settings) -> None:
    """Reject the persist flag without the checkpoint flag, as etcd does. Checkpoints are always persisted."""
    enabled = boolean(settings.text("experimental-enable-lease-checkpoint"))
    if boolean(settings.text("experimental-enable-lease-checkpoint-persist")) and not enabled:
        raise ConfigError(
            "--experimental-enable-lease-checkpoint-persist requires --experimental-enable-lease-checkpoint"
        )


def _cors_origins(settings: Settings) -> frozenset[str]:
    """Parse `--cors`. Unlike etcd, accept origins without a port, because browsers omit the default port."""
    text = settings.text("cors")
    origins = frozenset(part.strip() for part in text.split(","))
    for origin in origins - ANY:
        parts = urlsplit(origin)
        if parts.scheme not in ("http", "https") or not parts.hostname or origin != f"{parts.scheme}://{parts.netloc}":
            raise ConfigError(f"--cors={text}: {origin!r} is not an origin; expected http://HOST:PORT,... or * for all")
    return origins


def _urls(settings: Settings, name: str) -> tuple[Url, ...]:
    try:
        return parse_urls(settings.text(name))
    except ConfigError as error:
        raise ConfigError(f"{settings.values[name].origin}: {error}") from error


def _require_advertised_client_urls(settings: Settings) -> None:
    """Require `--advertise-client-urls` if `--listen-client-urls` is set, as etcd does."""
    if settings.is_given("listen-client-urls") and not settings.is_given("advertise-client-urls"):
        listening = _urls(settings, "listen-client-urls")
        example = settings.text("listen-client-urls")
        if any(url.is_unspecified for url in listening):
            urls = (url._replace(host="HOST") if url.is_unspecified else url for url in listening)
            example = f"{','.join(map(str, urls))}, where clients can reach HOST"
        raise ConfigError(
            "--advertise-client-urls is required when --listen-client-urls is set explicitly; "
            f"add --advertise-client-urls={example}"
        )


_FLAG: Final = re.compile(r"--([a-z0-9-]+)")


def _tracing(settings: Settings) -> TracingConfig | None:
    if not boolean(settings.text("experimental-enable-distributed-tracing")):
        return None
    return check_tracing(
        TracingConfig(
            address=settings.text("experimental-distributed-tracing-address"),
            service_name=settings.text("experimental-distributed-tracing-service-name"),
            instance_id=settings.text("experimental-distributed-tracing-instance-id"),
            samples_per_million=integer(settings.text("experimental-distributed-tracing-sampling-rate")),
        )
    )


_PARTS: Final[dict[str, Callable[[Settings], Any]]] = {
    "listen_client_urls": lambda settings: _urls(settings, "listen-client-urls"),
    "advertise_client_urls": lambda settings: _urls(settings, "advertise-client-urls"),
    "listen_peer_urls": lambda settings: _urls(settings, "listen-peer-urls"),
    "initial_advertise_peer_urls": lambda settings: _urls(settings, "initial-advertise-peer-urls"),
    "listen_client_http_urls": _more_urls("listen-client-http-urls"),
    "listen_metrics_urls": _more_urls("listen-metrics-urls"),
    "client_tls": client_tls,
    "peer_tls": peer_tls,
    "cors_origins": _cors_origins,
    "host_whitelist": _host_whitelist,
    "auto_compaction": lambda settings: parse_auto_compaction(
        settings.text("auto-compaction-mode"), settings.text("auto-compaction-retention")
    ),
    "auth_token": lambda settings: parse_auth_token(settings.text("auth-token")),
    "discovery": discovery_of,
    "log": log_config,
    "tracing": _tracing,
}
"""Builders of the fields that need further parsing. Errors are collected from each independently."""

_NAMED_BY: Final = {"client_tls": "cert-file", "peer_tls": "peer-cert-file"}
"""The flag that error messages use for a field, if it differs from the field's name."""
