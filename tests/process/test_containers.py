"""Runs the commands in contrib/docker and contrib/kubernetes as loopback processes, without building an image.

Each pod's host name is replaced with an address in 127.0.0.0/8, and etcd's ports with free ports.
"""

from __future__ import annotations

import http.client
import json
import re
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.harness.servers import REPOSITORY, Server, free_ports, running
from tests.process.client import everything, put
from trioetcd.config.sources import gather

pytestmark = pytest.mark.process

SECONDS_MAX = 60.0


def dockerfile() -> dict[str, list[str]]:
    """Return the instructions of the Dockerfile's last stage, with their arguments."""
    text = (REPOSITORY / "contrib" / "docker" / "Dockerfile").read_text().rpartition("\nFROM ")[2]
    found: dict[str, list[str]] = {}
    for line in text.splitlines()[1:]:
        word, _, rest = line.partition(" ")
        found.setdefault(word, []).append(rest)
    return found


def placed(text: str, places: dict[str, str]) -> str:
    for here, there in places.items():
        text = text.replace(here, there)
    return text


def process_of(words: Sequence[str]) -> list[str]:
    """Return a container's command, using trioetcd from this work tree."""
    assert words[0] == "trioetcd"
    return [sys.executable, "-m", "trioetcd", *words[1:]]


def get(host: str, port: int, path: str) -> int:
    connection = http.client.HTTPConnection(host, port, timeout=60)
    try:
        connection.request("GET", path)
        return connection.getresponse().status
    except OSError:
        return 0
    finally:
        connection.close()


def test_the_image_runs_a_member_that_its_health_check_finds_healthy(tmp_path: Path) -> None:
    image = dockerfile()
    client_port, peer_port = free_ports(2)
    places = {"/var/lib/trioetcd": str(tmp_path / "data"), ":2379": f":{client_port}", "0.0.0.0": "127.0.0.1"}
    variables = dict(placed(line, places).split("=", 1) for line in image["ENV"] if line.startswith("ETCD_"))
    assert len(variables) == 3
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
    with running(server):
        subprocess.run(
            ["env", f"ETCDCTL_ENDPOINTS=127.0.0.1:{client_port}", *check],
            cwd=REPOSITORY,
            capture_output=True,
            check=True,
        )
        assert (tmp_path / "data" / "member").is_dir()


@pytest.mark.parametrize("prefix", ["ETCD_", "TRIOETCD_"])
@pytest.mark.parametrize("file", ["docker/Dockerfile", "systemd/trioetcd.service"])
def test_the_users_variables_override_the_packaged_defaults(file: str, prefix: str) -> None:
    text = (REPOSITORY / "contrib" / file).read_text()
    defaults = dict(re.findall(r"^(?:ENV |Environment=)(\w*ETCD_\w+)=(.*)", text, re.MULTILINE))
    assert defaults
    for variable in defaults:
        name = variable.partition("_")[2]
        value = "https://127.0.0.1:1" if name.endswith("URLS") else "/data"
        assert gather({}, {**defaults, prefix + name: value}).text(name.lower().replace("_", "-")) == value


def manifests() -> dict[str, Any]:
    text = (REPOSITORY / "contrib" / "kubernetes" / "trioetcd.yaml").read_text()
    return {f"{one['kind']} {one['metadata']['name']}": one for one in yaml.safe_load_all(text)}


def test_the_pods_of_the_stateful_set_are_a_cluster(tmp_path: Path) -> None:
    found = manifests()
    stateful = found["StatefulSet trioetcd"]["spec"]
    pod = stateful["template"]["spec"]
    (container,) = pod["containers"]
    ports = {one["name"]: one["containerPort"] for one in container["ports"]}
    here = dict(zip(ports.values(), free_ports(len(ports)), strict=True))
    assert found[f"Service {stateful['serviceName']}"]["spec"]["publishNotReadyAddresses"]
    names = [f"trioetcd-{number}" for number in range(stateful["replicas"])]
    addresses = {f"{name}.{stateful['serviceName']}": f"127.0.0.{number}" for number, name in enumerate(names, 11)}
    servers = []
    for name, address in zip(names, addresses.values(), strict=True):
        places = {
            "$(POD_NAME)": name,
            **addresses,
            "0.0.0.0": address,
            container["volumeMounts"][0]["mountPath"]: str(tmp_path / name),
            **{f":{port}": f":{there}" for port, there in here.items()},
        }
        arguments = [placed(argument, places) for argument in container["args"]]
        servers.append(
            PodServer(
                kind="trioetcd",
                command=process_of(["trioetcd", *arguments]),
                directory=tmp_path,
                client_port=here[ports["client"]],
                peer_port=here[ports["peer"]],
                name=name,
                log_path=tmp_path / f"{name}.log",
            )
        )
        servers[-1].host = address
    probes = [container[f"{kind}Probe"]["httpGet"] for kind in ("startup", "liveness", "readiness")]
    with running(*servers):
        deadline = time.monotonic() + SECONDS_MAX
        for server in servers:
            for probe in probes:
                while get(server.host, here[ports[probe["port"]]], probe["path"]) != 200:
                    assert time.monotonic() < deadline, server.log_tail()
                    time.sleep(0.1)
        put(servers[0], "a", "1")
        while set(everything(servers[2])[1]) != {"a"}:
            assert time.monotonic() < deadline
            time.sleep(0.05)


class PodServer(Server):
    """A member with its own loopback address."""

    host = ""

    @property
    def address(self) -> tuple[str, int]:
        return (self.host, self.client_port)


def test_the_image_and_the_pod_agree() -> None:
    pod = manifests()["StatefulSet trioetcd"]["spec"]["template"]["spec"]
    image = dockerfile()
    assert image["USER"] == [str(pod["securityContext"]["runAsUser"])]
    assert image["VOLUME"] == [pod["containers"][0]["volumeMounts"][0]["mountPath"]]


def test_the_image_provides_etcds_programs(tmp_path: Path) -> None:
    (link,) = (line for line in dockerfile()["RUN"] if "ln -s" in line)
    places = {"/usr/local/bin": str(tmp_path), "/opt/trioetcd/bin": str(Path(sys.executable).parent)}
    subprocess.run(placed(link, places), shell=True, check=True)
    for name, argument in (("etcd", "--version"), ("etcdctl", "version"), ("etcdutl", "version")):
        output = subprocess.check_output([tmp_path / name, argument], text=True)
        assert output.lower().startswith(f"{name} version: 3.")
