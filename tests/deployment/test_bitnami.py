"""Follows the scripts of Bitnami's chart, with authentication. Helm, the image and the scripts are not run."""

import re
import shutil
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.deployment.tooling import SECONDS_MAX, Programs, initial_cluster, peer_url, supervised, urls, with_variables
from tests.harness.calls import wait_for
from tests.harness.servers import Server, cluster_of

pytestmark = pytest.mark.process

CONNECTED = "established TCP streaming connection with remote peer"
NOT_A_MEMBER = (
    "the member has been permanently removed from the cluster",
    "ignored streaming request; ID mismatch",
    '"error":"cluster ID mismatch"',
    '"level":"fatal"',
)


class Chart:
    def __init__(self, folder: Path) -> None:
        self.pods = cluster_of("trioetcd", folder, count=3)
        self.shell = Programs(folder)

    def configure(self, pod: Server, replicas: Sequence[Server], **more: str) -> None:
        variables = {
            "NAME": pod.name,
            "DATA_DIR": pod.data_dir,
            "LOG_LEVEL": "info",
            "BCRYPT_COST": 4,
            "INITIAL_CLUSTER": initial_cluster(replicas),
            "INITIAL_CLUSTER_TOKEN": "etcd-cluster-k8s",
            **dict.fromkeys(("LISTEN_CLIENT_URLS", "ADVERTISE_CLIENT_URLS"), pod.client_url),
            **dict.fromkeys(("LISTEN_PEER_URLS", "INITIAL_ADVERTISE_PEER_URLS"), peer_url(pod)),
            "ON_K8S": "yes",
            "ROOT_PASSWORD": "secret",
            "DISASTER_RECOVERY": "yes",  # meant for the scripts
        }
        pod.command = with_variables(self.shell.etcd, variables | more)

    def stop_by_name(self, pod: Server) -> None:
        """The script stops whatever `pgrep -f ^etcd` finds."""
        if pod.exit_code() is None:
            assert re.match(r"etcd\0|$", Path(f"/proc/{pod.pid}/cmdline").read_text())  # empty if it has just exited
        pod.stop()

    def install(self) -> None:
        """Every Pod runs a member until the first has enabled authentication, and then starts it again."""
        assert self.shell.run("etcdctl endpoint status --cluster --command-timeout=1s", *urls(self.pods)).returncode
        for pod in self.pods:
            self.configure(pod, self.pods)
            pod.spawn()
        first = self.pods[0].client_url
        self.shell.until("etcdctl member list && etcdctl auth status | grep 'Authentication Status: false'", first)
        self.shell.once("etcdctl user add root --interactive=false <<< secret", first)
        self.shell.once("etcdctl user grant-role root root && etcdctl auth enable", first)
        self.shell.variables["ETCDCTL_USER"] = "root:secret"
        for pod in self.pods:
            self.shell.until("etcdctl auth status | grep 'Authentication Status: true'", pod.client_url)
            self.stop_by_name(pod)
            pod.spawn()

    def is_still_a_member(self, pod: Server) -> bool:
        """Start the member, and follow its log until a line decides. The script has no timeout."""
        pod.log_path.unlink()
        pod.spawn()

        def is_decided() -> bool | None:
            return any(one in pod.log_path.read_text() for one in (CONNECTED, *NOT_A_MEMBER)) or None

        wait_for(is_decided, "a line that the script recognizes", seconds_max=SECONDS_MAX / 2, every=0.1)
        self.stop_by_name(pod)
        return not any(one in pod.log_path.read_text() for one in NOT_A_MEMBER)

    def restart(self, pod: Server) -> bool:
        """Start a Pod that has data, in a healthy cluster. Return whether the data was kept."""
        others = urls([one for one in self.pods if one is not pod])
        self.configure(pod, self.pods)
        is_kept, joined = self.is_still_a_member(pod), {}
        if not is_kept:
            shutil.rmtree(pod.data_dir)
            if member := self.shell.member_id(peer_url(pod), *others):
                self.shell.until(f"etcdctl member remove {member}", *others)
            printed = self.shell.until(f"etcdctl member add {pod.name} --peer-urls={peer_url(pod)}", *others)
            joined = dict(re.findall(r'^ETCD_(\w+)="(.*)"$', printed, re.MULTILINE))
        self.configure(pod, self.pods, **{**joined, "INITIAL_CLUSTER_STATE": "existing"})
        pod.spawn()
        pod.wait_ready(SECONDS_MAX)
        return is_kept

    def scale_down(self, pod: Server) -> None:
        """The hook before `helm upgrade` removes the member, and Kubernetes keeps its volume."""
        listed = self.shell.once("etcdctl member list --write-out simple", *urls(self.pods))
        (member,) = (line.split(", ")[0] for line in listed.splitlines() if line.split(", ")[2] == pod.name)
        self.shell.until(f"etcdctl member remove {member}", *urls(self.pods[:2]))
        pod.stop()

    def restore(self, pod: Server, token: str = "etcd-cluster-k8s") -> None:
        shutil.rmtree(pod.data_dir)
        self.shell.once(
            f"etcdctl snapshot restore db-1 --name {pod.name} --data-dir {pod.data_dir} "
            f"--initial-cluster {initial_cluster(self.pods)} --initial-cluster-token {token} "
            f"--initial-advertise-peer-urls {peer_url(pod)}"
        )
        self.configure(pod, self.pods)


def test_install_restart_scale_and_recover(tmp_path: Path) -> None:
    chart = Chart(tmp_path)
    first, second, third = pods = chart.pods
    with supervised(pods):
        chart.install()
        chart.shell.until("etcdctl endpoint health", *urls(pods))
        chart.shell.once("etcdctl put saved 1 && etcdctl snapshot save db-1", first.client_url)

        second.stop()  # as in a rolling upgrade
        assert chart.restart(second)

        chart.scale_down(third)
        assert not chart.restart(third)

        third.stop()  # the volume of another release of the chart
        chart.restore(third, token="another")
        assert not chart.restart(third)
        chart.shell.once("etcdctl put lost 1", first.client_url)
        chart.shell.assert_holds(["lost", "saved"], *urls(pods))

        for pod in (first, second):
            pod.kill()
        for pod in (first, second):  # each finds no quorum and restores the snapshot, while the third still runs
            chart.restore(pod)
            pod.spawn()
        first.wait_ready(SECONDS_MAX)
        third.stop()  # its liveness probe fails
        chart.restore(third)
        third.spawn()
        third.wait_ready(SECONDS_MAX)
        chart.shell.assert_holds(["saved"], *urls(pods))
