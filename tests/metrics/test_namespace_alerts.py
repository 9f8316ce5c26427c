"""One Prometheus watches clusters in several Kubernetes namespaces, whose targets come and go with their Pods."""

import subprocess
from pathlib import Path

import pytest
import yaml

from tests.harness.installs import promtool
from tests.harness.servers import REPOSITORY

RULES = REPOSITORY / "contrib/prometheus/alerts.yaml"

# Each series has one sample per minute, and the rules are checked in minute 20.
ALWAYS, VANISHED, RESTARTED, NEW = "1x20", "1x10 stale", "1x17 stale _x2", "_x11 1x9"


def target(namespace: str, job: str, instance: str, values: str, metrics: dict[str, str]) -> dict[str, str]:
    """Return a target's series, which all have `values`. `metrics` gives each name's further labels."""
    own = f'namespace="{namespace}",job="{job}",instance="{instance}"'
    return {f"{name}{{{own}{labels}}}": values for name, labels in {"up": "", **metrics}.items()}


def member(namespace: str, name: str, values: str = ALWAYS, *, of: str = "abc") -> dict[str, str]:
    """Every cluster has the same member IDs, as with equal peer URLs and tokens."""
    series = target(namespace, "any", name, values, {"trioetcd_build_info": ""})
    for peer in of:
        series |= target(
            namespace, "any", name, values, {"etcd_network_known_peers": f',Local="{name}",Remote="{peer}"'}
        )
    return series


def members(namespace: str, values: str = ALWAYS) -> dict[str, str]:
    return member(namespace, "a", values) | member(namespace, "b", values) | member(namespace, "c", values)


def tool(namespace: str, metric: str, values: str = ALWAYS, instance: str = "old") -> dict[str, str]:
    """Return a target whose metric is 0 while it runs."""
    series = target(namespace, metric, instance, values, {metric: ""})
    return {key: values.replace("1x", "0x") if key.startswith(metric) else values for key in series}


BACKUP, STANDBY, REPLICATOR = (
    f"trioetcd_{name}" for name in ("backup_snapshot_failed", "standby_failed", "replicator_resyncs_total")
)
STAGING = members("staging") | tool("staging", BACKUP) | tool("staging", STANDBY) | tool("staging", REPLICATOR)
TWO = member("prod", "a") | member("prod", "b")
CASES = {
    "all are up": ([], members("prod") | tool("prod", BACKUP) | tool("prod", STANDBY) | tool("prod", REPLICATOR)),
    "the members vanish": (["MemberDown prod"], members("prod", VANISHED)),
    "the members restart": ([], members("prod", RESTARTED)),
    "a Pod stays Pending": (["MemberDown prod c"], TWO | member("prod", "c", VANISHED)),
    "a Pod has never run": (["MemberDown prod c"], TWO),
    "a Pod restarts": ([], TWO | member("prod", "c", RESTARTED)),
    "a Pod is down, which is reported once": (
        ["MemberDown prod"],
        TWO | member("prod", "c", VANISHED) | target("prod", "any", "c", "1x10 0x9", {}),
    ),
    "a member was removed": (
        [],
        members("prod", VANISHED) | member("prod", "a", of="ab") | member("prod", "b", of="ab"),
    ),
    "a host's Prometheus scrapes only its own member": ([], member("", "a")),
    "etcd lacks a member": ([], {key: text for key, text in TWO.items() if "build_info" not in key}),
    "the backup vanishes": (["BackupDown prod"], tool("prod", BACKUP, VANISHED)),
    "the backup moves": ([], tool("prod", BACKUP, VANISHED) | tool("prod", BACKUP, NEW, "new")),
    "the replicator vanishes": (
        ["ReplicatorDown prod"],
        tool("prod", STANDBY) | tool("prod", REPLICATOR, VANISHED),
    ),
    "the standby was promoted": ([], tool("prod", STANDBY, VANISHED) | tool("prod", REPLICATOR, VANISHED)),
    "the replicator runs in another namespace": ([], tool("prod", STANDBY)),
}


def labels_of(name: str, namespace: str, member_id: str = "") -> str:
    remote = f',Remote="{member_id}"' if member_id else ""
    return f'{{alertname="Trioetcd{name}",namespace="{namespace}"{remote}}}'


def check(series: dict[str, str], expected: list[str], folder: Path, *, minute: int = 20, step: str = "1m") -> None:
    query = {
        "expr": 'count by (alertname, namespace, Remote) (ALERTS{alertstate="firing"})',
        "eval_time": f"{minute}m",
        "exp_samples": [{"labels": labels_of(*alert.split()), "value": 1} for alert in expected],
    }
    inputs = [{"series": key, "values": text} for key, text in series.items()]
    test = {"interval": step, "input_series": inputs, "promql_expr_test": [query]}
    content = {"rule_files": [str(RULES)], "evaluation_interval": step, "tests": [test]}
    (folder / "cases.yaml").write_text(yaml.safe_dump(content))
    command = [promtool(), "test", "rules", "cases.yaml"]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("name", CASES)
def test_a_healthy_cluster_hides_no_fault_of_another(name: str, tmp_path: Path) -> None:
    expected, series = CASES[name]
    check(STAGING | series, expected, tmp_path)


def test_the_alerts_name_the_namespace_of_the_only_cluster(tmp_path: Path) -> None:
    series = members("prod", VANISHED) | tool("prod", BACKUP, VANISHED) | tool("other", STANDBY)
    expected = ["MemberDown prod", "BackupDown prod", "ReplicatorDown other"]
    check(series, expected, tmp_path)


@pytest.mark.parametrize(("hours", "names"), [(23, ["MemberDown", "BackupDown"]), (25, [])])
def test_a_deleted_cluster_is_reported_for_a_day(hours: int, names: list[str], tmp_path: Path) -> None:
    staging = {key: text.replace("x20", "x30") for key, text in STAGING.items()}
    deleted = members("prod", "1x0 stale") | tool("prod", BACKUP, "1x0 stale")
    check(staging | deleted, [f"{name} prod" for name in names], tmp_path, minute=hours * 60, step="1h")
