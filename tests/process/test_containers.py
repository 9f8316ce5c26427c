"""Runs the commands in contrib/docker as loopback processes on free ports, without building an image."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.harness.servers import REPOSITORY, Server, free_ports, running
from tests.process.container_files import dockerfile, manifests
from trioetcd.config.sources import gather

pytestmark = pytest.mark.process

IMAGE = "trioetcd:0.8.0"


def placed(text: str, places: dict[str, str]) -> str:
    for here, there in places.items():
        text = text.replace(here, there)
    return text


def process_of(words: Sequence[str]) -> list[str]:
    """Return a container's command, using trioetcd from this work tree."""
    assert words[0] == "trioetcd"
    return [sys.executable, "-m", "trioetcd", *words[1:]]


def test_the_image_runs_a_member_that_passes_its_health_check(tmp_path: Path) -> None:
    image = dockerfile()
    client_port, peer_port = free_ports(2)
    places = {"/var/lib/trioetcd": str(tmp_path / "data"), ":2379": f":{client_port}", "0.0.0.0": "127.0.0.1"}
    variables = dict(placed(line, places).split("=", 1) for line in image["ENV"] if line.startswith("ETCD_"))
    assert len(variables) == 4
    server = Server(
        kind="trioetcd",
        command=[
            *("env", *(f"{name}={value}" for name, value in variables.items())),
            f"TRIOETCD_LISTEN_PEER_URLS=http://127.0.0.1:{peer_port}",
            *process_of(json.loads(image["ENTRYPOINT"][0]) + json.loads(image["CMD"][0])),
        ],
        directory=tmp_path,
        client_port=client_port,
        peer_port=peer_port,
        name="image",
        log_path=tmp_path / "image.log",
    )
    check = process_of(json.loads(placed(image["HEALTHCHECK"][0].partition("CMD ")[2], places)))

    def exit_code(command: Sequence[str]) -> int:
        variables = [f"ETCDCTL_ENDPOINTS=127.0.0.1:{client_port}", "ETCDCTL_COMMAND_TIMEOUT=1m"]
        return subprocess.run(["env", *variables, *command], cwd=REPOSITORY, check=False).returncode

    with running(server):
        assert exit_code(check) == 0
        for words in (["user", "add", "root:secret"], ["auth", "enable"]):
            assert exit_code(process_of(["trioetcd", *words])) == 0
        assert exit_code(check) == 0
        assert (tmp_path / "data" / "member").is_dir()
    assert exit_code(check) == 1


@pytest.mark.parametrize("prefix", ["ETCD_", "TRIOETCD_"])
@pytest.mark.parametrize("file", ["docker/Dockerfile", "systemd/trioetcd.service"])
def test_user_environment_variables_override_the_packaged_defaults(file: str, prefix: str) -> None:
    text = (REPOSITORY / "contrib" / file).read_text()
    defaults = dict(re.findall(r"^(?:ENV |Environment=)(\w*ETCD_\w+)=(.*)", text, re.MULTILINE))
    assert defaults
    for variable in defaults:
        name = variable.partition("_")[2]
        value = "https://127.0.0.1:1" if name.endswith("URLS") else "false" if name == "COMPACT_WHEN_FULL" else "/data"
        assert gather({}, {**defaults, prefix + name: value}).text(name.lower().replace("_", "-")) == value


def test_all_deployment_files_use_the_same_local_image_name() -> None:
    (container,) = manifests()["StatefulSet trioetcd"]["spec"]["template"]["spec"]["containers"]
    assert (container["image"], container.get("imagePullPolicy")) == (IMAGE, "Never")
    texts = [
        (REPOSITORY / file).read_text()
        for file in ("contrib/docker/Dockerfile", "docs/KUBERNETES.md", "docs/INSTALLATION.md", "docs/MIGRATION.md")
    ]
    assert set(re.findall(r"(?:image: |--tag )(\S+)", "".join(texts))) == {IMAGE}
    assert set(re.findall(r"\btrioetcd:\d+\.[\d.]*\d", "".join(texts))) == {IMAGE}
    assert all(f" {IMAGE}" in line for line in texts[0].splitlines() if "docker run" in line)


def test_the_image_user_and_volume_match_the_pod_spec() -> None:
    pod = manifests()["StatefulSet trioetcd"]["spec"]["template"]["spec"]
    image = dockerfile()
    assert image["USER"] == [str(pod["securityContext"]["runAsUser"])]
    assert image["VOLUME"] == [pod["containers"][0]["volumeMounts"][0]["mountPath"]]


def test_the_image_provides_the_etcd_etcdctl_and_etcdutl_commands(tmp_path: Path) -> None:
    (link,) = (line for line in dockerfile()["RUN"] if "ln -s" in line)
    places = {"/usr/local/bin": str(tmp_path), "/opt/trioetcd/bin": str(Path(sys.executable).parent)}
    subprocess.run(placed(link, places), shell=True, check=True)
    for name, argument in (("etcd", "--version"), ("etcdctl", "version"), ("etcdutl", "version")):
        output = subprocess.check_output([tmp_path / name, argument], text=True)
        assert output.lower().startswith(f"{name} version: 3.")
