"""Builds the image, and checks it and the Compose file. Podman plays Docker's engine."""

import json
import resource
import shlex
import shutil
from pathlib import Path

from tests.harness.servers import REPOSITORY
from tests.kubelet.downloads import Downloads
from tests.kubelet.manual import blocks
from tests.kubelet.node import Node
from tests.kubelet.writer import Writer
from trioetcd import __version__

IMAGE = f"docker.io/library/trioetcd:{__version__}"
PAUSE_IMAGE = "localhost/pause:1"

BASE_IMAGE = "docker.io/library/python:3.14-slim"
_CA_FILE = "etc/ssl/certs/ca-certificates.crt"
_DOCKER = '#!/bin/sh\nif [ "$1" = compose ]; then shift; exec docker-compose "$@"; fi\nexec podman "$@"\n'
_PODMAN = """
[containers]
default_ulimits = ["nofile={files}:{files}", "nproc=4096:4096"]  # the defaults may exceed this machine's hard limits
log_driver = "k8s-file"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
"""
_COST = """
import resource, subprocess, sys
subprocess.run(sys.argv[1:], check=True, stdout=sys.stderr)
used = resource.getrusage(resource.RUSAGE_CHILDREN)
print(used.ru_utime + used.ru_stime, used.ru_maxrss / 1024)
"""


def build_images(node: Node, downloads: Downloads) -> None:
    """Build the image as the manual says, on a stand-in for its base, and install its program on the node."""
    for name in ("trioetcd", "contrib"):
        shutil.copytree(REPOSITORY / name, node.path(f"/source/{name}"), ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("LICENSE", "NOTICE", "README.md", "constraints.txt", "pyproject.toml"):
        shutil.copy(REPOSITORY / name, node.path("/source"))
    node.write("/etc/containers/containers.conf", _PODMAN.format(files=resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    node.write("/usr/local/bin/docker", _DOCKER)
    node.path("/usr/local/bin/docker").chmod(0o755)
    shutil.copytree(downloads.wheels, node.path("/var/lib/extra/wheels"))
    node.write("/var/lib/extra/etc/pip.conf", "[global]\nno-index = true\nfind-links = /wheels\n")
    # The real base has CA certificates, without which the S3 client cannot be created, even for plain HTTP.
    node.write(f"/var/lib/extra/{_CA_FILE}", Path("/", _CA_FILE).read_text())
    node.run(f"""
        tar -c -C /opt/base . -C /var/lib/extra wheels etc/pip.conf {_CA_FILE} |
          podman import --quiet --change 'ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin' - {BASE_IMAGE}
        tar -c -C /usr/bin catatonit | podman import --quiet --change 'ENTRYPOINT ["/catatonit", "-P"]' - {PAUSE_IMAGE}
    """)
    node.run(blocks("The image")[0])
    node.run(f"""
        podman tag trioetcd:{__version__} {IMAGE}
        cp -a "$(podman image mount {IMAGE})/opt/trioetcd" /opt
    """)


def check_image(node: Node) -> str:
    documented = blocks("The image")[1]
    restricted = "--user 12345:0 --read-only --cap-drop all --env ETCD_NAME=m1"
    flags = "--data-dir /var/lib/trioetcd/data --advertise-client-urls http://localhost:2379"
    for command in (
        documented,
        f"{documented.replace('docker run', f'docker run {restricted}').strip()} serve {flags}",
        f"{documented.replace(':/var/lib/trioetcd', ':/bitnami/etcd').strip()} /usr/local/bin/etcd",
    ):
        for is_new in (True, False):
            node.run(command)
            node.wait("podman healthcheck run trioetcd")
            node.run("trioetcd put kept yes --command-timeout 1m" if is_new else "true")
            assert node.run("trioetcd get kept --command-timeout 1m") == "kept\nyes\n"
            assert "overrides" not in node.run("podman logs trioetcd 2>&1")
            assert _stop(node, "trioetcd") == 0
        node.run("podman volume rm trioetcd")
    for entrypoint, words in (("trioetcd", "serve"), ("etcd", "")):  # kubeadm runs the second
        assert _stop_at_once(node, entrypoint, words) == 143
    node.run(documented)
    node.wait("podman healthcheck run trioetcd")
    check = json.loads(node.run(f"podman inspect --format '{{{{json .HealthCheck.Test}}}}' {IMAGE}"))[1:]
    costs = [_cost(node, command) for command in (check, ["trioetcd", "endpoint", "health", "--http"])]
    _stop(node, "trioetcd")
    node.run("podman volume rm trioetcd")
    return "the health check takes {}, and `endpoint health --http` {}".format(*costs)


def _stop(node: Node, name: str) -> int:
    return int(node.run(f"podman stop --time 120 {name} >&2; podman wait {name}; podman rm {name} >&2"))


def _stop_at_once(node: Node, entrypoint: str, words: str) -> int:
    """Send SIGTERM as soon as the container runs Python, which a low CPU limit keeps far from its first line."""
    node.run(f"""
        podman create --name early --cpus 0.05 --entrypoint {entrypoint} {IMAGE} {words}
        podman init early
        pid=$(podman inspect --format '{{{{.State.Pid}}}}' early)
        podman start early &
        until readlink /proc/$pid/exe | grep -q python; do [ -e /proc/$pid ]; done
        kill -TERM $pid
        wait
    """)
    return int(node.run("timeout 300 podman wait early; podman rm --volumes early >&2"))


def _cost(node: Node, command: list[str]) -> str:
    measure = shlex.join(["podman", "exec", "trioetcd", "python3", "-c", _COST, *command])
    seconds, megabytes = min([*map(float, node.run(measure).split())] for _ in range(3))
    return f"{seconds * 1000:.0f} ms of CPU and {megabytes:.0f} MiB"


def check_compose(node: Node) -> str:
    up, down = blocks("Three members with Compose")
    members = ["127.0.0.1:2379", "127.0.0.1:22379", "127.0.0.1:32379"]
    healthy = "for n in 1 2 3; do podman healthcheck run trioetcd-m$n-1; done"
    service = node.start("podman", "system", "service", "--time=0", "unix:///run/podman.sock")
    node.wait("test -S /run/podman.sock")
    node.run(up)
    node.wait(healthy)
    writer = Writer(members, None)
    with writer.writing():
        for disturbance in (down, "podman rm --force trioetcd-m2-1; podman volume rm trioetcd_m2"):
            node.run(disturbance)
            node.run(up)
            node.wait(healthy)
            node.wait("trioetcd member list | grep -c ', started, .*false$' | grep -x 3")
            writer.verify(members)
    node.run(down)
    node.kill(service)
    return f"{len(writer.acknowledged)} acknowledged writes"
