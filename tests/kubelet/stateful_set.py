"""Runs the procedures of docs/CONTAINERS.md on the StatefulSet, while a client writes through its Service."""

import json
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from tests.harness.calls import wait_for
from tests.harness.releases import PREVIOUS, RELEASES
from tests.harness.servers import REPOSITORY
from tests.kubelet.containers import BASE_IMAGE
from tests.kubelet.manual import blocks
from tests.kubelet.node import SECONDS_MAX, Node
from tests.kubelet.writer import Writer
from trioetcd import __version__
from trioetcd.client import Tls

MEMBERS = "contrib/kubernetes/members.sh"
_LOSE_VOLUME = "kubectl delete pvc data-{0} --wait=false; kubectl delete pod {0}"


class StatefulSet:
    """The StatefulSet in the current namespace. Each check starts and ends with three healthy members."""

    def __init__(self, node: Node, tls: Tls | None, credentials: tuple[str, str] | None = None) -> None:
        self._node = node
        self._scheme = "https" if tls else "http"
        service = node.run("kubectl get service trioetcd --output 'jsonpath={.spec.clusterIP}'")
        self.writer = Writer([f"{self._scheme}://{service}:2379"], tls, credentials)

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Keep writing during the block, and then free the node's CPU for the next StatefulSet."""
        with self.writer.writing():
            self.settle()
            yield
        self._node.run("kubectl delete statefulset trioetcd --cascade=foreground")

    def settle(self, count: int = 3) -> None:
        """Wait for `count` ready voters and no other members, and check their data."""

        def addresses() -> list[str] | None:
            pods = json.loads(self._node.run("kubectl get pods --selector app=trioetcd --output json"))["items"]
            ready = [
                pod["status"]["podIP"]
                for pod in pods
                if "deletionTimestamp" not in pod["metadata"]
                and any(
                    (one["type"], one["status"]) == ("Ready", "True") for one in pod["status"].get("conditions", ())
                )
            ]
            return ready if len(ready) == len(pods) == count else None

        ready = wait_for(addresses, f"{count} ready Pods", seconds_max=SECONDS_MAX, every=3)
        rows = [line.split(", ") for line in self._node.wait(f"{MEMBERS} ctl member list").splitlines()]
        assert sorted((row[2], row[-1]) for row in rows) == [(f"trioetcd-{number}", "false") for number in range(count)]
        self.writer.verify([f"{self._scheme}://{address}:2379" for address in ready])

    def _remedy(self, pod: str, verb: str) -> str:
        """Wait until the Pod's member has refused to start, and return the command that it suggests."""
        reason = self._node.wait(
            f"kubectl logs {pod} --container trioetcd --tail 5 | grep -A 4 '^trioetcd: .*runs in a Pod'"
        )
        assert not re.search(r"(`|^ +)trioetcd ", reason, re.MULTILINE), reason
        return re.search(rf"^ +({MEMBERS} .* {verb} {pod})\s*$", reason, re.MULTILINE)[1]

    def upgrade(self) -> None:
        """Apply the current manifest to the previous release's, and replace the Pods."""
        self._node.run(*blocks("On Kubernetes"))
        self.settle()
        self._node.run(*blocks("Updating"))
        self._node.wait("kubectl get statefulset trioetcd --output 'jsonpath={.status.updatedReplicas}' | grep -x 3")
        self.settle()
        assert f'"trioetcd-version":"{__version__}"' in self._node.run("kubectl logs trioetcd-0")

    def lost_volume(self) -> None:
        self._node.run(_LOSE_VOLUME.format("trioetcd-0"))
        self.settle()

    def refused_start(self) -> None:
        """Damage a member's log, and follow the remedy that it prints."""
        self._node.run(f"""
            {MEMBERS} pause trioetcd-1
            kubectl exec trioetcd-1 --container paused -- sh -c 'for one in /var/lib/trioetcd/data/member/wal/*.wal; do
              yes | head -c 100 | dd of=$one conv=notrunc; done'
            {MEMBERS} resume
        """)
        self._node.run(self._remedy("trioetcd-1", "add"))
        self.settle()
        # A reboot runs the init container again, which must not pause the Pod.
        before = self._node.run("kubectl get pod trioetcd-1 --output 'jsonpath={.status.podIP}'")
        self._node.run("""
            uid=$(kubectl get pod trioetcd-1 --output 'jsonpath={.metadata.uid}')
            for one in $(ctr --namespace k8s.io containers list --quiet "labels.\\"io.kubernetes.pod.uid\\"==$uid"); do
              ctr --namespace k8s.io tasks kill --signal KILL $one || echo "$one has already exited"
            done
        """)
        self._node.wait(f"kubectl get pod trioetcd-1 --output 'jsonpath={{.status.podIP}}' | grep -vxF {before}")
        self.settle()

    def five_members(self) -> None:
        self._node.run("kubectl scale statefulset trioetcd --replicas 4")
        self._node.run(self._remedy("trioetcd-3", "remove"))
        self.settle()
        grow, shrink = blocks("Three members to five, and back")
        self._node.run(grow)
        self.settle(5)
        self._node.run(_LOSE_VOLUME.format("trioetcd-4"))
        self.settle(5)
        self._node.run(shrink)
        self.settle()
        self._node.wait("kubectl get pdb trioetcd --output 'jsonpath={.status.disruptionsAllowed}' | grep -x 1")

    def lost_quorum(self) -> None:
        """A force keeps only the writes that reached the survivor, so it is the leader, which has them all."""
        rows = [line.split(", ") for line in self._node.run(f"{MEMBERS} ctl member list").splitlines()]
        (survivor,) = (row[0] for row in rows if row[2] == "trioetcd-1")
        everyone = ",".join(row[4] for row in rows)
        self._node.wait(f"{MEMBERS} ctl move-leader {survivor} --endpoints {everyone}")
        self._node.run("kubectl delete pvc data-trioetcd-0 data-trioetcd-2 --wait=false")
        # kubectl 1.34 can wait forever for several Pods, if one is recreated quickly (kubernetes/kubernetes#135562).
        uids = "kubectl get pod trioetcd-0 trioetcd-2 --output 'jsonpath={.items[*].metadata.uid}'"
        old = "|".join(self._node.run(uids).split())
        self._node.run("kubectl delete pod trioetcd-0 trioetcd-2 --wait=false")
        self._node.wait(f"new=$({uids}); ! echo $new | grep -E '{old}'")
        self._node.wait("kubectl logs trioetcd-0 | grep 'this member has no data'")
        assert (
            f"{MEMBERS} pause"
            in self._node.attempt("kubectl exec trioetcd-1 -- trioetcd recover /var/lib/trioetcd/data").stderr
        )
        for block in blocks("Lost quorum"):
            self._node.run(block)
        self.settle()
        self._node.run("kubectl delete pod trioetcd-1")  # nothing is left that would force it again
        self.settle()

    def restore(self) -> None:
        backup, pause, restore = blocks("Saving and restoring a snapshot")
        saved = len(self.writer.acknowledged)
        self._node.run(backup)
        self._node.run(f"{MEMBERS} ctl put later yes")
        self._node.run(pause)
        self.writer.forget(saved, len(self.writer.acknowledged))
        self._node.run(restore)
        self.settle()
        assert self._node.run(f"{MEMBERS} ctl get later") == ""

    def secure_ports(self) -> None:
        node = self._node
        assert set(json.loads(node.run("kubectl get secret trioetcd-tls --output 'jsonpath={.data}'"))) == {
            *("ca.pem", "member.pem", "member.key")
        }
        address = node.run("kubectl get pod trioetcd-0 --output 'jsonpath={.status.podIP}'")
        request = (
            "import http.client, ssl, sys\n"
            "context = ssl.create_default_context(cafile='certs/ca.pem'); context.check_hostname = False\n"
            "for name in sys.argv[2:]: context.load_cert_chain(f'certs/{name}.pem', f'certs/{name}.key')\n"
            f"connection = http.client.HTTPSConnection('{address}', int(sys.argv[1]), context=context)\n"
            "connection.request('GET', '/version'); sys.exit(connection.getresponse().status != 200)"
        )
        expected = {"2379 app": True, "2379": False, "2380 member": True, "2380 app": False, "2380": False}
        assert {case: not node.attempt(f"python3 - {case}", stdin=request).returncode for case in expected} == expected
        # members.sh must also work with authentication.
        node.run(f"""
            {MEMBERS} ctl user add root:secret
            {MEMBERS} ctl user add app --no-password
            {MEMBERS} ctl user grant-role root root
            {MEMBERS} ctl user grant-role app root
            {MEMBERS} ctl auth enable
            export ETCDCTL_USER=root:secret
            {MEMBERS} add trioetcd-3
            {MEMBERS} remove trioetcd-3
            {MEMBERS} ctl auth disable
        """)
        self.settle()


def plain(node: Node) -> StatefulSet:
    enter_namespace(node, "plain", level="restricted")
    node.run(*blocks("On Kubernetes"))
    assert "overrides" not in node.wait("kubectl logs trioetcd-0 | grep -B 100 'starting an etcd-compatible member'")
    return StatefulSet(node, None)


def secure(node: Node) -> StatefulSet:
    enter_namespace(node, "secure", level="restricted")
    node.run("".join(blocks("With TLS")))
    return StatefulSet(node, client_tls(node))


def client_tls(node: Node) -> Tls:
    ca, cert, key = (node.path(f"/source/certs/{name}") for name in ("ca.pem", "app.pem", "app.key"))
    return Tls(ca=ca, cert=cert, key=key, server_name="trioetcd")


def earlier(node: Node) -> StatefulSet:
    """Build the previous release's image, with today's base and wheels, and apply that release's manifest."""
    enter_namespace(node, "earlier", level="baseline")
    version, commit = PREVIOUS, RELEASES[PREVIOUS]
    with node.path("/var/lib/earlier.tar").open("wb") as archive:
        subprocess.run(["git", "archive", commit], cwd=REPOSITORY, stdout=archive, check=True)
    image = f"docker.io/library/trioetcd:{version}"
    node.run(f"""
        mkdir /var/lib/earlier; cd /var/lib/earlier; tar -xf ../earlier.tar; cp /source/constraints.txt .
        docker build --file contrib/docker/Dockerfile --build-arg BASE={BASE_IMAGE} --tag {image} .
        podman save --quiet {image} | ctr --namespace k8s.io images import -
        kubectl apply --filename contrib/kubernetes/trioetcd.yaml
    """)
    return StatefulSet(node, None)


def enter_namespace(node: Node, name: str, *, level: str) -> None:
    node.run(f"""
        kubectl create namespace {name}
        kubectl label namespace {name} pod-security.kubernetes.io/enforce={level}
        kubectl config set-context --current --namespace {name}
    """)
    node.wait("kubectl get serviceaccount default")
