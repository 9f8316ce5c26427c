"""Runs members from the certificates and static Pod manifests that the real kubeadm writes.

The test plays the kubelet, and follows the steps of `kubeadm join`, `upgrade` and `reset`, which are not run. Each node
has its own network namespace, and a directory that kubeadm takes as the root.
"""

import re
import shutil
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml

from tests.deployment.tooling import SECONDS_MAX, Programs, supervised
from tests.harness.calls import wait_for
from tests.harness.installs import conda_program
from tests.harness.namespaces import PodNetwork, pod_network
from tests.harness.servers import REPOSITORY, Server
from tests.harness.tiers import require

pytestmark = pytest.mark.process

PKI = "etc/kubernetes/pki/etcd"


class Node:
    def __init__(self, number: int, network: PodNetwork, folder: Path) -> None:
        self.name, self._address = f"node{number}", f"10.244.0.1{number}"
        self.endpoint, self.peer_url = (f"https://{self._address}:{port}" for port in (2379, 2380))
        self.root = folder / self.name
        self.data_dir = self.root / "var/lib/etcd"
        self._enter = network.attach(self._address)
        self.member = Server(
            kind="trioetcd",
            command=(),
            directory=self.root,
            client_port=2379,
            peer_port=2380,
            name=self.name,
            log_path=self.root / "log",
            wrapper=self._enter,
        )
        (patch,) = re.findall(r"```yaml\n(.*?)```", (REPOSITORY / "docs/KUBERNETES.md").read_text(), re.DOTALL)
        (self.root / "patches").mkdir(parents=True)
        (self.root / "patches/etcd.yaml").write_text(patch)

    def kubeadm(self, *phases: str, cluster: Sequence[Node] = ()) -> None:
        """Run phases of `kubeadm init`. `cluster` adds the two flags that `kubeadm join` sets."""
        joining = {"initial-cluster": initial_cluster(cluster), "initial-cluster-state": "existing"} if cluster else {}
        node = {
            "kind": "InitConfiguration",
            "localAPIEndpoint": {"advertiseAddress": self._address},
            "nodeRegistration": {"name": self.name, "criSocket": "unix:///unused.sock"},
            "patches": {"directory": "/patches"},
        }
        shared = {
            "kind": "ClusterConfiguration",
            "kubernetesVersion": "v1.34.3",
            "encryptionAlgorithm": "ECDSA-P256",
            "etcd": {"local": {"extraArgs": [{"name": name, "value": value} for name, value in joining.items()]}},
        }
        documents = [{"apiVersion": "kubeadm.k8s.io/v1beta4", **one} for one in (node, shared)]
        (self.root / "config.yaml").write_text(yaml.safe_dump_all(documents))
        for phase in phases:
            command = [conda_program("kubeadm"), f"--rootfs={self.root}", "init", "phase", *phase.split()]
            subprocess.run([*command, "--config=/config.yaml"], check=True, timeout=SECONDS_MAX)

    def start(self, program: Sequence[str]) -> None:
        manifest = yaml.safe_load((self.root / "etc/kubernetes/manifests/etcd.yaml").read_text())
        (self._container,) = manifest["spec"]["containers"]
        name, *flags = self._container["command"]
        assert (name, self._container["image"].partition(":")[0]) == ("etcd", "trioetcd")
        self.member.command = [*program, *(flag.replace("=/", f"={self.root}/") for flag in flags)]
        self.member.spawn()

    def wait_probes(self) -> None:
        (port,) = (one["containerPort"] for one in self._container["ports"])
        probes = [self._container[f"{kind}Probe"]["httpGet"] for kind in ("startup", "liveness", "readiness")]
        curl = [*self._enter, require("curl"), "--noproxy", "*", "--silent", "--fail", "--fail-early"]
        curl += [f"http://{probe['host']}:{port}{probe['path']}" for probe in probes]

        def pass_all() -> bool | None:
            assert self.member.exit_code() is None
            return subprocess.run(curl, capture_output=True, check=False).returncode == 0 or None

        wait_for(pass_all, f"the probes of {self.name}", seconds_max=SECONDS_MAX, every=0.2)


def initial_cluster(nodes: Sequence[Node]) -> str:
    return ",".join(f"{node.name}={node.peer_url}" for node in nodes)


def endpoints(nodes: Sequence[Node]) -> list[str]:
    return [node.endpoint for node in nodes]


def join(shell: Programs, node: Node, present: Sequence[Node], program: Sequence[str]) -> None:
    (node.root / PKI).mkdir(parents=True, exist_ok=True)
    for name in ("ca.crt", "ca.key"):
        shutil.copy(present[0].root / PKI / name, node.root / PKI)
    shell.until(f"etcdctl member add {node.name} --learner --peer-urls={node.peer_url}", *endpoints(present))
    node.kubeadm("certs etcd-server", "certs etcd-peer", "etcd local", cluster=[*present, node])
    node.start(program)
    shell.until(f"etcdctl member promote {shell.member_id(node.peer_url, *endpoints(present))}", *endpoints(present))
    node.wait_probes()


def test_init_join_upgrade_reset_and_restore(tmp_path: Path) -> None:
    conda_program("kubeadm")  # the installation needs the machine's network
    pki = tmp_path / "node0" / PKI
    files = {"CACERT": "ca.crt", "CERT": "healthcheck-client.crt", "KEY": "healthcheck-client.key"}
    shell = Programs(tmp_path, **{f"ETCDCTL_{name}": str(pki / file) for name, file in files.items()})
    previous = shell.previous_etcd()
    with pod_network() as network, ExitStack() as stack:
        first, second, third = nodes = [Node(number, network, tmp_path) for number in range(3)]
        stack.enter_context(supervised([node.member for node in nodes]))
        first.kubeadm(*(f"certs etcd-{name}" for name in ("ca", "server", "peer", "healthcheck-client")), "etcd local")
        first.start(previous)
        first.wait_probes()
        shell.once("etcdctl put founded 1", first.endpoint)
        join(shell, second, [first], previous)
        join(shell, third, [first, second], previous)

        for node in nodes:  # the new manifest names only its own node in --initial-cluster
            shell.until("etcdctl endpoint status", *endpoints(nodes))
            node.kubeadm("etcd local")
            assert node.member.stop() == 0
            node.start(shell.etcd)
            node.wait_probes()

        member = shell.member_id(first.peer_url, *endpoints(nodes))  # the founder is reset, and joins again
        shell.until(f"etcdctl member remove {member}", second.endpoint)
        first.member.stop()
        shutil.rmtree(first.data_dir)
        join(shell, first, [second, third], shell.etcd)

        shell.once("etcdctl snapshot save backup.snap && etcdctl put lost 1", first.endpoint)
        for node in nodes:
            node.member.stop()
        for node in nodes:
            shutil.rmtree(node.data_dir)
            shell.once(
                f"etcdutl snapshot restore backup.snap --data-dir {node.data_dir} --name {node.name} "
                f"--initial-advertise-peer-urls {node.peer_url} --initial-cluster {initial_cluster(nodes)} "
                "--bump-revision 1000000000 --mark-compacted"
            )
            node.start(shell.etcd)
        for node in nodes:
            node.wait_probes()
        shell.assert_holds(["founded"], *endpoints(nodes))
