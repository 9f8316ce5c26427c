"""A one-node Kubernetes whose datastore is trioetcd, in the static Pod that kubeadm writes with the manual's patch.

The other components are plain processes, so they need no images. No component enforces a NetworkPolicy.
"""

import json
import resource
from typing import Any

import yaml

from tests.kubelet.containers import IMAGE, PAUSE_IMAGE
from tests.kubelet.downloads import KUBERNETES_VERSION
from tests.kubelet.manual import blocks
from tests.kubelet.node import ADDRESS, Node
from tests.kubelet.writer import Writer
from trioetcd.client import Tls

_KUBECONFIG = "/etc/kubernetes/super-admin.conf"
_MANIFESTS = "/etc/kubernetes/manifests"
_VOLUMES = 36
_CONTROLLERS = (
    *("statefulset", "disruption", "garbagecollector", "nodelifecycle", "endpoint", "endpointslice"),
    *("serviceaccount", "root-ca-cert-publisher", "persistentvolume-binder", "pvc-protection"),
    *("deployment", "replicaset"),
)
_CONTAINERD = f"""
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE_IMAGE}"
disable_apparmor = true
restrict_oom_score_adj = true  # Pods get no advantage over the machine's other processes
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
conf_dir = "/etc/cni/pods"  # the default directory has a network for Podman
"""
_BRIDGE = {
    "type": "bridge",
    "bridge": "pods",
    "isDefaultGateway": True,
    "hairpinMode": True,
    "ipam": {"type": "host-local", "subnet": "10.244.0.0/24", "gateway": ADDRESS},
}
# Stale names are a hazard for members, so they are cached for as long as older releases of kubeadm did.
_COREFILE = f"""
cluster.local in-addr.arpa {{
    bind {ADDRESS}
    kubernetes {{
        kubeconfig {_KUBECONFIG} kubernetes-super-admin@kubernetes
        ttl 30
    }}
    cache 30
}}
. {{
    bind {ADDRESS}
    template ANY ANY {{
        rcode NXDOMAIN
    }}
}}
"""
_KUBEADM = f"""
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {{advertiseAddress: {ADDRESS}}}
patches: {{directory: /etc/patches}}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: v{KUBERNETES_VERSION}
encryptionAlgorithm: ECDSA-P256
apiServer:
  extraArgs:
    - {{name: feature-gates, value: MutatingAdmissionPolicy=true}}
    - {{name: runtime-config, value: admissionregistration.k8s.io/v1beta1=true}}
"""
_KUBELET = f"""
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
staticPodPath: {_MANIFESTS}
clusterDNS: [{ADDRESS}]
clusterDomain: cluster.local
authentication: {{x509: {{clientCAFile: /etc/kubernetes/pki/ca.crt}}}}
authorization: {{mode: AlwaysAllow}}
failCgroupV1: false
failSwapOn: false
protectKernelDefaults: true
oomScoreAdj: 0
maxOpenFiles: {resource.getrlimit(resource.RLIMIT_NOFILE)[1]}
localStorageCapacityIsolation: false
imageGCHighThresholdPercent: 100
evictionHard: {{memory.available: 0%, nodefs.available: 0%, imagefs.available: 0%}}
"""
# Five members and the datastore request more CPU than a small machine has. This leaves the manifest unchanged.
_SMALL_REQUESTS = """
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicy
metadata: {name: small-requests}
spec:
  reinvocationPolicy: Never
  matchConstraints:
    objectSelector: {matchLabels: {app: trioetcd}}
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  mutations:
    - patchType: JSONPatch
      jsonPatch:
        expression: >-
          (has(object.spec.initContainers) ? ["containers", "initContainers"] : ["containers"]).map(
            list, JSONPatch{op: "replace", path: "/spec/" + list + "/0/resources/requests/cpu", value: "100m"})
---
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicyBinding
metadata: {name: small-requests}
spec: {policyName: small-requests}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
"""


class Cluster:
    def __init__(self, node: Node) -> None:
        self.node = node
        node.write("/etc/containerd/config.toml", _CONTAINERD)
        node.write(
            "/etc/cni/pods/pods.conflist", json.dumps({"cniVersion": "1.0.0", "name": "pods", "plugins": [_BRIDGE]})
        )
        node.write("/etc/patches/etcd.yaml", *blocks("Running under kubeadm", page="KUBERNETES.md", language="yaml"))
        for name, text in {"kubeadm.yaml": _KUBEADM, "kubelet.yaml": _KUBELET, "Corefile": _COREFILE}.items():
            node.write(f"/etc/{name}", text)
        node.start("containerd")
        node.wait("ctr version")
        node.run(f"""
            podman save --quiet --multi-image-archive {IMAGE} {PAUSE_IMAGE} | ctr --namespace k8s.io images import -
            for phase in 'certs all' 'kubeconfig all' 'etcd local' 'control-plane apiserver'; do
              kubeadm init phase $phase --config /etc/kubeadm.yaml
            done
            mv {_MANIFESTS}/kube-apiserver.yaml /etc
        """)
        kubelet = ("--config=/etc/kubelet.yaml", "--kubeconfig=/etc/kubernetes/kubelet.conf", f"--node-ip={ADDRESS}")
        node.start("kubelet", *kubelet)
        self._start_api_server()
        alone = (f"--kubeconfig={_KUBECONFIG}", "--leader-elect=false", "--secure-port=0")
        node.start("kube-controller-manager", *alone, f"--controllers={','.join(_CONTROLLERS)}")
        node.start("kube-scheduler", *alone)
        node.start("kube-proxy", f"--kubeconfig={_KUBECONFIG}", "--conntrack-max-per-core=0", "--oom-score-adj=0")
        node.start("coredns", "-conf", "/etc/Corefile")
        node.run("kubectl apply --filename -", stdin=f"{_SMALL_REQUESTS}---\n{yaml.safe_dump_all(self._volumes())}")
        node.wait("kubectl wait node/node1 --for condition=Ready")

    def _volumes(self) -> list[dict[str, Any]]:
        """Return local volumes, each of which serves one claim."""
        anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
        volumes = []
        for number in range(_VOLUMES):
            self.node.path(f"/var/lib/volumes/{number}/lost+found").mkdir(parents=True)
            spec = {
                "storageClassName": "local",
                "accessModes": ["ReadWriteOnce"],
                "capacity": {"storage": "32Gi"},
                "local": {"path": f"/var/lib/volumes/{number}"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
            }
            volumes.append(
                {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"v{number}"}, "spec": spec}
            )
        return volumes

    def _start_api_server(self) -> None:
        self.node.wait("trioetcd endpoint health --http --endpoints 127.0.0.1:2381")
        (container,) = yaml.safe_load(self.node.path("/etc/kube-apiserver.yaml").read_text())["spec"]["containers"]
        self._api_server = self.node.start(*container["command"])
        self.node.wait("kubectl get --raw /readyz")

    def check_datastore(self) -> str:
        """Back up and restore the datastore as docs/KUBERNETES.md says."""
        node, pki, url = self.node, "/etc/kubernetes/pki/etcd", f"https://{ADDRESS}:2380"
        variables = f"PKI={pki} ENDPOINT=https://127.0.0.1:2379 NAME=node1 PEER_URL={url} CLUSTER=node1={url}\n"
        backup, restore = blocks("Backup and restore", page="KUBERNETES.md")
        assert "overrides" not in node.run("cat /var/log/pods/kube-system_etcd-*/etcd/*.log")
        ca, cert, key = (
            node.path(f"{pki}/{name}") for name in ("ca.crt", "healthcheck-client.crt", "healthcheck-client.key")
        )
        members = ["https://127.0.0.1:2379"]
        writer = Writer(members, Tls(ca=ca, cert=cert, key=key))
        with writer.writing():
            node.run("kubectl create configmap before --namespace default")
            saved = len(writer.acknowledged)
            node.run(f"{variables}{backup}kubectl create configmap after --namespace default")
            node.kill(self._api_server)
            node.run(f"mv {_MANIFESTS}/etcd.yaml /etc")
            node.wait("test -z \"$(ss --no-header -lt 'sport = 2380')\"")
            node.run(f"{variables}{restore}")
            writer.forget(saved, len(writer.acknowledged))
            node.run(
                f"mv /var/lib/etcd /var/lib/etcd.old; mv node1.restored /var/lib/etcd; mv /etc/etcd.yaml {_MANIFESTS}"
            )
            self._start_api_server()
            writer.verify(members)
        names = node.run("kubectl get configmaps --namespace default --output name").split()
        assert ("configmap/before" in names, "configmap/after" in names) == (True, False)
        return f"{len(writer.acknowledged)} acknowledged writes"
