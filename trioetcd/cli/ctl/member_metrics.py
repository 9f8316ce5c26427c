"""Scrapes a trioetcd or etcd member's metrics, and computes rates between two scrapes."""

from collections import defaultdict
from typing import Final, NamedTuple

import trio
from prometheus_client.parser import text_string_to_metric_families

from trioetcd.cli.ctl.settings import Settings
from trioetcd.tools.pages import fetch_page

_SYNCS: Final = "etcd_disk_wal_fsync_duration_seconds_bucket"
_TOTALS: Final = {
    "puts": ("etcd_mvcc_put_total", "etcd_debugging_mvcc_put_total"),
    "ranges": ("etcd_mvcc_range_total", "etcd_debugging_mvcc_range_total"),
    "txns": ("etcd_mvcc_txn_total", "etcd_debugging_mvcc_txn_total"),
    "deletes": ("etcd_mvcc_delete_total", "etcd_debugging_mvcc_delete_total"),
    "slow": ("etcd_server_slow_apply_total", "etcd_server_slow_read_indexes_total"),
    "cpu": ("process_cpu_seconds_total",),
}


class Reading(NamedTuple):
    """One scrape of a member's metrics. `at` is on Trio's clock."""

    at: float
    values: dict[str, float]
    """Sample values by name, summed over all labels."""
    syncs: dict[float, float]
    """The WAL fsync latency histogram: cumulative counts by upper bound in seconds."""
    member_id: int
    """The member that responded, or 0 if the page does not name one."""
    release: str | None
    """The member's release of trioetcd. None for etcd."""


async def read_metrics(settings: Settings, endpoint: str) -> Reading:
    """Scrape an endpoint's `/metrics`. Raises `pages.UNREADABLE`."""
    response = await fetch_page(
        settings.tls,
        endpoint,
        "/metrics",
        seconds=min(settings.dial_seconds, settings.short_command_seconds),
        uses_proxy=settings.uses_proxy,
    )
    if response.status != 200:
        raise OSError(f"/metrics returned HTTP {response.status}")
    try:
        return _parse(response.body.decode(), trio.current_time())
    except (ValueError, LookupError) as error:  # such as a proxy's login page
        raise OSError("/metrics returned a page without a member's metrics") from error


def _parse(text: str, at: float) -> Reading:
    values: defaultdict[str, float] = defaultdict(float)
    syncs: dict[float, float] = {}
    member_id, release = 0, None
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            if sample.name == _SYNCS:
                syncs[float(sample.labels["le"])] = sample.value
            elif sample.name == "etcd_server_id":
                member_id = int(sample.labels["server_id"], 16)
            elif sample.name == "trioetcd_build_info":
                release = sample.labels["version"]
            elif not sample.name.endswith("_bucket"):
                values[sample.name] += sample.value
    return Reading(at, dict(values), syncs, member_id, release)


class Rates(NamedTuple):
    """A member's activity per second. `cpu` is in cores, and `sync_p99` is a latency in seconds."""

    puts: float
    ranges: float
    txns: float
    deletes: float
    slow: float
    cpu: float
    sync_p99: float


def rates(before: Reading, after: Reading) -> Rates:
    """Compute the rates between two readings. A counter that decreased because of a restart gives 0."""
    seconds = after.at - before.at
    found = {}
    for name, samples in _TOTALS.items():
        # Some etcd versions export a counter under both its new and its old name, so use only the first match.
        either = name != "slow"
        growths = [after.values[one] - before.values.get(one, 0.0) for one in samples if one in after.values]
        total = (growths[0] if either else sum(growths)) if growths else 0.0
        found[name] = max(total, 0.0) / seconds
    return Rates(**found, sync_p99=_quantile(before.syncs, after.syncs, 0.99))


def _quantile(before: dict[float, float], after: dict[float, float], share: float) -> float:
    """Return the upper bound of the bucket containing the `share` quantile of the new observations."""
    grown = {bound: count - before.get(bound, 0.0) for bound, count in after.items()}
    total = max(grown.values(), default=0.0)
    return next((bound for bound, count in sorted(grown.items()) if total > 0 and count >= share * total), 0.0)
