"""Downloads everything that the node needs into the tests' cache. No other part of this check uses the network.

No image is pulled. Debian with conda-forge's Python stands in for the Dockerfile's default base image.
"""

import hashlib
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from tests.harness.installs import CONDA_PACKAGES, conda_program, installed
from tests.harness.servers import REPOSITORY
from tests.harness.tiers import require

DEBIAN = "trixie"
NODE_PACKAGES = (
    *("containerd", "runc", "containernetworking-plugins", "iptables", "nftables", "iproute2", "conntrack"),
    "catatonit",  # static, and the first process of the node and of each Pod
    *("podman", "netavark", "aardvark-dns", "docker-compose"),
)
KUBERNETES_VERSION = CONDA_PACKAGES["kubeadm"].partition("=")[2]
OPERATOR_MODULE = "github.com/prometheus-operator/prometheus-operator@v0.96.0"
SECONDS_MAX = 3600

# Runs a command in ./root with this machine's name servers. The mount ends with the command.
_IN_ROOT = """
in_root() {
  unshare --mount --pid --fork sh -ec '
    mount -t proc proc root/proc
    cp /etc/hosts /etc/resolv.conf root/etc
    exec chroot root "$@"' sh "$@"
}
"""
_BASE = f"""
rm -rf --one-file-system root
unshare --mount debootstrap --variant=minbase --include=netbase {DEBIAN} root
micromamba create --quiet --yes --always-copy --prefix="$PWD/root/opt/python" --relocate-prefix=/opt/python \\
  -c conda-forge python=3.14 pip
printf '#!/bin/sh\\nexec /opt/python/bin/python3 "$@"\\n' > root/usr/local/bin/python3
chmod +x root/usr/local/bin/python3
rm -rf root/var/cache/apt/archives/*.deb root/var/lib/apt/lists/* root/usr/share/doc root/usr/share/locale
find root -name '*.pyc' -delete  # the default base image has none either
"""
_NODE = """
rm -rf --one-file-system root
cp -a "$1" root
shift
printf '#!/bin/sh\\nexit 101\\n' > root/usr/sbin/policy-rc.d  # start no service
chmod +x root/usr/sbin/policy-rc.d
in_root apt-get update
in_root env DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \\
  --option Dpkg::Options::=--force-unsafe-io "$@"
"""
_WHEELS = """
rm -rf --one-file-system root wheels
cp -a "$1" root
cp "$2" root/constraints.txt
install -D -t root/etc/ssl/certs /etc/ssl/certs/ca-certificates.crt
shift 2
in_root /usr/local/bin/python3 -m pip download --cert /etc/ssl/certs/ca-certificates.crt \\
  --dest /wheels --constraint /constraints.txt "$@"
mv root/wheels .
rm -rf --one-file-system root
"""
_SCHEMAS = """
"$1" mod download "$2"
for kind in servicemonitors prometheusrules; do
  install -m 644 "$("$1" env GOMODCACHE)/$2/example/prometheus-operator-crd/monitoring.coreos.com_$kind.yaml" .
done
"""


class Downloads(NamedTuple):
    base: Path
    """The file system of the base image."""
    node: Path
    """The file system of the node."""
    wheels: Path
    programs: Path
    """Kubernetes and CoreDNS."""


def download() -> Downloads:
    """Raises `Unavailable` without debootstrap, micromamba or Go."""
    require("debootstrap")
    operator_schemas(), conda_program("weed")  # the node has no network
    packages = [f"kubernetes-{part}={KUBERNETES_VERSION}" for part in ("server", "node", "client")] + ["coredns=1.8.4"]
    create = f'{require("micromamba")} create --quiet --yes --prefix=./env -c conda-forge "$@"'
    project = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())
    requirements = [
        *project["build-system"]["requires"],
        *project["project"]["dependencies"],
        *project["project"]["optional-dependencies"]["backup"],
    ]
    constraints = REPOSITORY / "constraints.txt"
    with ThreadPoolExecutor() as pool:
        programs = pool.submit(_cached, "programs", create, *packages)
        base = _cached("base", _BASE) / "root"
        wheels = pool.submit(_cached, "wheels", _WHEELS, base, constraints, *requirements)
        node = _cached("node", _NODE, base, *NODE_PACKAGES) / "root"
        return Downloads(base, node, wheels.result() / "wheels", programs.result() / "env/bin")


def operator_schemas() -> list[Path]:
    """Return the Prometheus operator's definitions of the resources that contrib uses. Needs Go."""
    return sorted(_cached("schemas", _SCHEMAS, require("go"), OPERATOR_MODULE).glob("*.yaml"))


def _cached(name: str, script: str, *arguments: str | Path) -> Path:
    """Run a script once for each set of inputs. A file among the arguments counts by its contents."""
    inputs = [one.read_text() if isinstance(one, Path) and one.is_file() else str(one) for one in arguments]
    digest = hashlib.sha256(repr((script, inputs)).encode()).hexdigest()[:12]
    command = ["sh", "-ec", _IN_ROOT + script, "sh", *map(str, arguments)]
    return installed(f"kubelet-{name}-{digest}", command, seconds_max=SECONDS_MAX)
