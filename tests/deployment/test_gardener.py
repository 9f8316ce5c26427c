"""Follows the steps of Gardener's etcd-backup-restore. It is not run, but etcd stands in for the one that it embeds."""

import base64
import json
import shutil
import subprocess
from collections.abc import Sequence
from itertools import islice
from pathlib import Path

import pytest
import yaml

from tests.deployment.tooling import SECONDS_MAX, Programs, initial_cluster, peer_url, supervised, urls
from tests.harness.calls import call, wait_leader
from tests.harness.programs import program
from tests.harness.servers import Server, cluster_of, lone_member, running
from trioetcd.client.blocking import connect

pytestmark = pytest.mark.process


def start(shell: Programs, member: Server, cluster: Sequence[Server], state: str) -> None:
    """The sidecar serves each member a configuration file."""
    config = {
        "name": member.name,
        "data-dir": str(member.data_dir),
        "metrics": "extensive",
        "snapshot-count": 75_000,
        "quota-backend-bytes": 8 << 30,
        "auto-compaction-mode": "periodic",
        "auto-compaction-retention": "30m",
        **dict.fromkeys(("listen-client-urls", "advertise-client-urls"), member.client_url),
        **dict.fromkeys(("listen-peer-urls", "initial-advertise-peer-urls"), peer_url(member)),
        "initial-cluster": initial_cluster(cluster),
        "initial-cluster-state": state,
    }
    file = member.directory / f"{member.name}.yaml"
    file.write_text(yaml.safe_dump(config))
    member.command = [*shell.etcd, f"--config-file={file}"]
    member.spawn()


def add_learner(shell: Programs, member: Server, present: Sequence[Server]) -> None:
    shell.until(f"etcdctl member add {member.name} --learner --peer-urls={peer_url(member)}", *urls(present))
    start(shell, member, [*present, member], "existing")
    shell.until(f"etcdctl member promote {shell.member_id(peer_url(member), *urls(present))}", *urls(present))
    member.wait_ready(SECONDS_MAX)


def restore(folder: Path, member: Server, delta: Sequence[tuple[int, bytes, bytes]]) -> None:
    """Restore the full snapshot with etcd's own code, and replay the delta, whose revisions must come out the same."""
    embedded = lone_member("newest-etcd", folder / "embedded")
    flags = [f"--name={member.name}", f"--initial-cluster={initial_cluster([member])}"]
    flags += [f"--initial-advertise-peer-urls={peer_url(member)}", f"--data-dir={embedded.data_dir}"]
    subprocess.run([program("etcdutl"), "snapshot", "restore", folder / "full", *flags], check=True)
    with running(embedded):
        for revision, *pair in delta:
            key, value = (base64.b64encode(one).decode() for one in pair)
            written = call(embedded, "/v3/kv/put", {"key": key, "value": value}, seconds_max=SECONDS_MAX)
            assert int(written["header"]["revision"]) == revision
    embedded.data_dir.rename(member.data_dir)


def test_back_up_restore_scale_defragment_and_restart(tmp_path: Path) -> None:
    shell = Programs(tmp_path)
    first, second, third = members = cluster_of("trioetcd", tmp_path, count=3)
    with supervised(members):
        start(shell, first, [first], "new")
        first.wait_ready(SECONDS_MAX)
        shell.once("etcdctl put full 1", first.client_url)
        newest = "etcdctl get '' --prefix --sort-by=MODIFY --order=DESCEND --limit=1 -w json"
        revision = json.loads(shell.once(newest, first.client_url))["header"]["revision"]
        shell.once("etcdctl snapshot save full && etcdctl put delta 1 && etcdctl put delta 2", first.client_url)
        with connect([first.client_url]) as client, client.watch("", prefix=True, start_revision=revision + 1) as watch:
            delta = [(event.kv.mod_revision, event.kv.key, event.kv.value) for event in islice(watch, 2)]

        first.stop()
        # Before each start, the sidecar opens this file with bbolt, and replaces the directory if that fails.
        validation = [program("etcdutl"), "snapshot", "status", first.data_dir / "member" / "snap" / "db"]
        assert subprocess.run(validation, capture_output=True, check=False).returncode
        shutil.rmtree(first.data_dir)
        restore(tmp_path, first, delta)
        start(shell, first, [first], "new")
        first.wait_ready(SECONDS_MAX)

        add_learner(shell, second, [first])
        add_learner(shell, third, [first, second])
        leader = wait_leader(members)
        shell.once("etcdctl defrag", *urls(sorted(members, key=lambda member: member is leader)))

        first.stop()  # in a larger cluster, a member that fails the validation is removed and added again
        shell.until(f"etcdctl member remove {shell.member_id(peer_url(first), third.client_url)}", third.client_url)
        shutil.rmtree(first.data_dir)
        add_learner(shell, first, [second, third])
        shell.assert_holds(["delta", "full"], *urls(members))
