"""Updates contrib/kubernetes under Kubernetes' real StatefulSet and disruption controllers, with the real kubectl.

No container runs: the test reports each Pod's readiness, as a kubelet would.
"""

import json
import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.harness.calls import wait_for
from tests.harness.certificates import Certificates
from tests.harness.installs import conda_program
from tests.harness.kubernetes import KubeApiServer
from tests.harness.servers import REPOSITORY, lone_member, running
from tests.kubelet.manual import blocks

pytestmark = pytest.mark.process

MANIFEST = REPOSITORY / "contrib" / "kubernetes" / "trioetcd.yaml"
PODS = "/api/v1/namespaces/default/pods"
NAMES = ["trioetcd-0", "trioetcd-1", "trioetcd-2"]
SECONDS_MAX = 120.0


class ControlPlane:
    """Drives an API server and its controllers."""

    def __init__(self, api: KubeApiServer, certificates: Certificates, folder: Path) -> None:
        self._api = api
        self.kubeconfig = folder / "kubeconfig"
        cluster = {"server": "https://{}:{}".format(*api.address), "certificate-authority": str(certificates.ca)}
        user = {"client-certificate": str(certificates.member_certificate), "client-key": str(certificates.member_key)}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": user}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.write_text(json.dumps(config))
        path = f"{Path(conda_program('kubectl')).parent}:{os.environ['PATH']}"
        self.environment = {"PATH": path, "HOME": str(folder), "KUBECONFIG": str(self.kubeconfig)}

    def apply(self, manifest: str) -> None:
        """Apply a manifest, and wait until the StatefulSet controller has acted on it."""
        command = ["kubectl", "apply", "--filename=-"]
        subprocess.run(command, input=manifest, text=True, env=self.environment, check=True, timeout=SECONDS_MAX)

        def is_observed() -> bool | None:
            found = self.get("/apis/apps/v1/namespaces/default/statefulsets/trioetcd")
            return found["status"].get("observedGeneration") == found["metadata"]["generation"] or None

        wait_for(is_observed, "the StatefulSet controller", seconds_max=SECONDS_MAX, every=0.1)

    def get(self, path: str) -> dict[str, Any]:
        status, body = self._api.request("GET", path)
        assert status == 200, body
        return json.loads(body)

    def images(self) -> dict[str, str]:
        return {pod["metadata"]["name"]: pod["spec"]["containers"][0]["image"] for pod in self.get(PODS)["items"]}

    def evict(self, name: str) -> str:
        """Request an eviction, as a drain of the Pod's node does, and return the response."""
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        return self._api.request("POST", f"{PODS}/{name}/eviction", eviction)[1]

    def report(self, name: str, *, image: str, is_ready: bool) -> None:
        """Wait until the Pod exists with this image, and report that it is running."""
        wait_for(lambda: self.images().get(name) == image or None, name, seconds_max=SECONDS_MAX, every=0.1)
        state = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(is_ready)}]}
        status, body = self._api.request("PATCH", f"{PODS}/{name}/status", {"status": state})
        assert status == 200, body


@contextmanager
def process(command: list[str], log: Path, environment: dict[str, str]) -> Iterator[subprocess.Popen[bytes]]:
    with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output, env=environment) as started:
        try:
            yield started
        finally:
            started.kill()


@pytest.fixture
def plane(tmp_path: Path) -> Iterator[ControlPlane]:
    manager = conda_program("kube-controller-manager")
    certificates, member = Certificates(tmp_path), lone_member("trioetcd", tmp_path)
    certificates.secure([member])
    with running(member), KubeApiServer([member], certificates, tmp_path) as api:
        plane = ControlPlane(api, certificates, tmp_path)
        flags = ["--controllers=statefulset,disruption,serviceaccount", "--leader-elect=false", "--secure-port=0"]
        with process([manager, f"--kubeconfig={plane.kubeconfig}", *flags], tmp_path / "manager.log", {}):
            yield plane


def test_an_update_never_stops_a_pod_while_another_is_unready(plane: ControlPlane, tmp_path: Path) -> None:
    manifest = MANIFEST.read_text()
    (new,) = re.findall(r"image: (\S+)", manifest)
    old = "trioetcd:old"
    earlier = list(yaml.safe_load_all(manifest.replace(new, old)))
    for resource in earlier:
        resource["spec"].pop("updateStrategy", None)  # earlier releases had the default strategy
    plane.apply(yaml.safe_dump_all(earlier))
    for name in NAMES:
        plane.report(name, image=old, is_ready=name != "trioetcd-0")

    plane.apply(manifest)
    assert plane.images() == dict.fromkeys(NAMES, old)

    (script,) = blocks("Updating")
    log = tmp_path / "update.log"
    with process(["sh", "-c", script.replace("contrib/", f"{REPOSITORY}/contrib/")], log, plane.environment) as update:
        order = ["trioetcd-0", "trioetcd-2", "trioetcd-1"]  # the update may be what cures the unready Pod
        for number, name in enumerate(order):
            plane.report(name, image=new, is_ready=False)
            if number == 0:
                wait_for(lambda: "other than trioetcd-2" in log.read_text() or None, "a wait", seconds_max=SECONDS_MAX)
                assert "disruption budget" in plane.evict("trioetcd-2")
            assert {plane.images()[later] for later in order[number + 1 :]} <= {old}
            plane.report(name, image=new, is_ready=True)
        assert update.wait(SECONDS_MAX) == 0


def test_the_last_two_pods_can_start_before_the_first(plane: ControlPlane) -> None:
    """docs/RECOVERY.md needs that after a restore of all volumes, if `trioetcd-2` is the newest."""
    manifest = MANIFEST.read_text()
    plane.apply(manifest.replace("replicas: 3", "replicas: 2\n  ordinals: {start: 1}"))
    assert list(plane.images()) == NAMES[1:]
    first = [pod["metadata"]["uid"] for pod in plane.get(PODS)["items"]]
    plane.apply(manifest)
    assert list(plane.images()) == NAMES
    assert [pod["metadata"]["uid"] for pod in plane.get(PODS)["items"]][1:] == first
