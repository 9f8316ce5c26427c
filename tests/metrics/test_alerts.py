"""The shipped Prometheus rules, evaluated by promtool."""

import re
import subprocess
from pathlib import Path

import yaml

from tests.harness.installs import promtool
from tests.harness.servers import REPOSITORY
from trioetcd.cli.backup import commands as backup
from trioetcd.cli.replication import standby
from trioetcd.metrics.families import STANDBY_GAUGES

RULES = REPOSITORY / "contrib/prometheus/alerts.yaml"
BACKUP_UP, FAILED = (f'{name}{{job="any",instance="b1"}}' for name in ("up", "trioetcd_backup_snapshot_failed"))
RESYNCS = "trioetcd_replicator_resyncs_total"

# Each series has one sample per minute, and the rules are checked in minute 120.
HEALTHY = {
    BACKUP_UP: "1x120",
    "trioetcd_build_info": "1x120",
    "process_start_time_seconds": "0x120",
    "trioetcd_backup_lag_seconds": "10x120",
    "trioetcd_backup_source_fenced": "0x120",
    FAILED: "0x120",
    "trioetcd_backup_gaps_total": "0x120",
    "trioetcd_standby_lag_seconds": "0.2x120",
    "trioetcd_standby_failed": "0x120",
    RESYNCS: "0x120",
}
CASES = [
    ("", {}),
    ("", {BACKUP_UP: "1x117 0x2", "trioetcd_backup_source_fenced": "0x119 1"}),  # a restart, and a rolled back fence
    ("", {"trioetcd_backup_gaps_total": "0x10 1x109", RESYNCS: "0x60 1x59"}),
    ("", {RESYNCS: "0x60 stale", "trioetcd_standby_failed": "0x60", "trioetcd_standby_lag_seconds": "0x60"}),
    ("", {'up{job="any",instance="other"}': "0x120"}),
    ("BackupDown", {BACKUP_UP: "1x110 0x9", FAILED: "0x110 stale"}),
    ("BackupDown", {BACKUP_UP: "1x110 0x9", FAILED: "0x110 stale", FAILED.replace("b1", "b2"): "0x120"}),
    ("BackupDown", {'up{job="trioetcd-backup"}': "0x120"}),  # it has never been up
    ("BackupDown", {BACKUP_UP: "1x100", FAILED: "0x100"}),
    ("BackupLagging", {"trioetcd_backup_lag_seconds": "10x110 70+60x9"}),
    ("BackupLagging", {"trioetcd_backup_lag_seconds": "Inf " * 121}),
    ("BackupSourceFenced", {"trioetcd_backup_source_fenced": "0x110 1x9"}),
    ("BackupSnapshotFailing", {FAILED: "0x80 1x39"}),
    ("BackupGap", {"trioetcd_backup_gaps_total": "0x110 1x9"}),
    # A gap that is found at startup is already counted in the first sample.
    ("BackupGap", {"trioetcd_backup_gaps_total": "_x111 1x9", "process_start_time_seconds": "_x111 6650x9"}),
    ("ReplicatorDown", {RESYNCS: "0x110 stale"}),
    ("StandbyLagging", {"trioetcd_standby_lag_seconds": "0x110 60+60x9"}),
    ("StandbyFailed", {"trioetcd_standby_failed": "0x110 1x9"}),
    ("StandbyResyncsOften", {RESYNCS: "0x30 1x29 2x29 3x29"}),
]


def rules() -> list[dict[str, str]]:
    """Return the rules for backups and standbys. tests/metrics/test_member_alerts.py checks the others."""
    groups = yaml.safe_load(RULES.read_text())["groups"]
    return [rule for group in groups if group["name"].endswith(("backup", "standby")) for rule in group["rules"]]


def test_the_rules_use_only_exported_metrics() -> None:
    exported = {row.name for row in (*backup.METRICS, *standby.METRICS, *STANDBY_GAUGES)}
    assert {name for rule in rules() for name in re.findall(r"trioetcd_\w+", rule["expr"])} <= exported


def test_each_fault_fires_its_alert_and_no_other(tmp_path: Path) -> None:
    assert {rule["alert"] for rule in rules()} == {f"Trioetcd{name}" for name, _ in CASES if name}
    tests = [
        {
            "name": f"{name} {changed}",
            "interval": "1m",
            "input_series": [{"series": key, "values": text.strip()} for key, text in (HEALTHY | changed).items()],
            "promql_expr_test": [
                {
                    "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
                    "eval_time": "120m",
                    "exp_samples": [{"labels": f'{{alertname="Trioetcd{name}"}}', "value": 1}] if name else [],
                }
            ],
        }
        for name, changed in CASES
    ]
    (tmp_path / "cases.yaml").write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": tests}))
    command = [promtool(), "test", "rules", "cases.yaml"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
