"""Follows Kubespray's playbooks for etcd on hosts, with its settings. Ansible and the playbooks are not run."""

import os
import re
import shutil
import signal
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.deployment.tooling import SECONDS_MAX, Programs, initial_cluster, peer_url, supervised, urls, with_variables
from tests.harness.calls import make_leader, status, wait_for
from tests.harness.certificates import Certificates
from tests.harness.servers import Server, cluster_of

pytestmark = pytest.mark.process

IS_HEALTHY = "etcdctl endpoint --cluster status && etcdctl endpoint --cluster health"


class Playbooks:
    def __init__(self, folder: Path) -> None:
        self._files = files = Certificates(folder)
        self.hosts = cluster_of("trioetcd", folder, count=3)
        files.secure(self.hosts)
        self.shell = Programs(folder, **{f"ETCDCTL_{name}": path for name, path in files.variables.items()})
        self.program = self.shell.previous_etcd()

    def configure(self, host: Server, cluster: Sequence[Server], state: str) -> None:
        """Write /etc/etcd.env, which is all the configuration that the unit has."""
        files = self._files
        tls = {
            "TRUSTED_CA_FILE": files.ca,
            "CERT_FILE": files.member_certificate,
            "KEY_FILE": files.member_key,
            "CLIENT_CERT_AUTH": "true",
        }
        variables = {
            "NAME": host.name,
            "DATA_DIR": host.data_dir,
            "INITIAL_CLUSTER_TOKEN": "k8s_etcd",
            "INITIAL_CLUSTER": initial_cluster(cluster),
            "INITIAL_CLUSTER_STATE": state,
            **dict.fromkeys(("LISTEN_CLIENT_URLS", "ADVERTISE_CLIENT_URLS"), host.client_url),
            **dict.fromkeys(("LISTEN_PEER_URLS", "INITIAL_ADVERTISE_PEER_URLS"), peer_url(host)),
            "PROXY": "off",
            "METRICS": "basic",
            "AUTO_COMPACTION_RETENTION": 8,
            "SNAPSHOT_COUNT": 100_000,
            "MAX_SNAPSHOTS": 5,
            "MAX_WALS": 5,
            "QUOTA_BACKEND_BYTES": 2 << 30,
            "MAX_REQUEST_BYTES": 1_572_864,
            "EXPERIMENTAL_INITIAL_CORRUPT_CHECK": "True",
            "EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL": "5s",
            **tls,
            **{f"PEER_{name}": value for name, value in tls.items()},
            "PEER_CLIENT_CERT_AUTH": "True",  # Jinja prints Python's spelling
        }
        host.command = with_variables(self.program, variables)

    def install(self) -> None:
        for host in self.hosts:
            self.configure(host, self.hosts, "new")
            host.spawn()
        self.shell.until(IS_HEALTHY, *urls(self.hosts))

    def upgrade(self) -> None:
        assert re.search(r"etcd Version: \d+\.\d+\.\d+", self.shell.once("etcd --version"))
        self.shell.once("etcdctl snapshot save backup.db", self.hosts[0].client_url)
        self.program = self.shell.etcd
        for host in self.hosts:
            assert host.stop() == 0
            self.configure(host, self.hosts, "existing")
            host.spawn()
            host.wait_ready(SECONDS_MAX)

    def scale(self, host: Server, present: Sequence[Server]) -> None:
        """The unit is started before the member is added, which must fail and leave no obstacle behind."""
        self.configure(host, self.hosts, "existing")
        assert host.run_until_exit() == 1
        self.shell.until(f"etcdctl member add {host.name} --peer-urls={peer_url(host)}", *urls(present))
        self.configure(host, [*present, host], "existing")
        host.spawn()
        host.wait_ready(SECONDS_MAX)

    def count_health(self) -> tuple[int, int]:
        """The playbook concludes that there is a quorum unless the second number is the larger."""
        done = self.shell.run("etcdctl endpoint health", *urls(self.hosts))
        return done.stdout.count("is healthy"), done.stderr.count("is unhealthy")

    def remove(self, host: Server) -> None:
        lines = self.shell.once("etcdctl member list", *urls(self.hosts)).replace(" ", "").splitlines()
        (member,) = (line.split(",")[0] for line in lines if line.split(",")[2] == host.name)
        assert "removed from cluster" in self.shell.until(f"etcdctl member remove {member}", *urls(self.hosts))
        reset(host)

    def recover_lost_quorum(self) -> None:
        first = self.hosts[0]
        self.shell.once("etcdctl snapshot save snapshot.db", first.client_url)
        first.stop()
        shutil.rmtree(first.data_dir)
        self.shell.once(
            f"etcdctl snapshot restore snapshot.db --name {first.name} --initial-cluster {initial_cluster([first])} "
            f"--initial-cluster-token k8s_etcd --initial-advertise-peer-urls {peer_url(first)} "
            f"--data-dir {first.data_dir}"
        )
        self.configure(first, [first], "existing")
        first.spawn()
        first.wait_ready(SECONDS_MAX)


def reset(host: Server) -> None:
    host.kill()
    shutil.rmtree(host.data_dir)


def test_install_upgrade_recover_and_scale(tmp_path: Path) -> None:
    play = Playbooks(tmp_path)
    first, second, third = hosts = play.hosts
    with supervised(hosts):
        play.install()
        play.shell.once("etcdctl put installed 1", *urls(hosts))
        play.upgrade()

        make_leader(first, hosts)
        os.kill(third.pid, signal.SIGSTOP)
        assert play.count_health() == (2, 1)
        play.remove(third)
        play.scale(third, [first, second])
        play.shell.once("etcdctl put replaced 1", first.client_url)

        for host in (second, third):
            os.kill(host.pid, signal.SIGSTOP)
        assert play.count_health() == (0, 3)
        wait_for(lambda: "leader" not in status(first) or None, "no leader", seconds_max=SECONDS_MAX, every=0.1)
        play.recover_lost_quorum()
        for host in (second, third):
            reset(host)
        play.scale(second, [first])
        play.scale(third, [first, second])
        play.shell.until(IS_HEALTHY, *urls(hosts))
        play.shell.assert_holds(["installed", "replaced"], *urls(hosts))
