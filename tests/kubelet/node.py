"""A sealed machine for container runtimes, made of namespaces, cgroups and one folder. `boot.sh` furnishes it."""

import os
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.harness.calls import wait_for
from tests.harness.cgroups import child_cgroup, is_unified, memory_limits, namespace_commands, parent_cgroups
from tests.harness.namespaces import network_of, require_namespaces
from tests.harness.tiers import Unavailable, require
from tests.kubelet.downloads import Downloads

ADDRESS = "10.244.0.1"
SECONDS_MAX = 1200.0

_CONTROLLERS = {"cpu", "cpuset", "memory", "pids"}
if not is_unified():
    _CONTROLLERS |= {"blkio", "cpuacct", "devices", "freezer"}
# With the default weight, all of the node's processes together would count as one.
_LIMITS = memory_limits(6 << 30) | {"cpu.shares": "4096", "cpu.weight": "400"}
_NAMESPACES = ("--ipc", "--mount", "--net", "--pid", "--uts")
_ENVIRONMENT = (
    "PATH=/opt/kubernetes:/opt/trioetcd/bin:/usr/local/bin:/usr/sbin:/usr/bin",
    "HOME=/var/lib",
    "LANG=C.UTF-8",
    "KUBECONFIG=/etc/kubernetes/super-admin.conf",
    "BUILDAH_FORMAT=docker",  # OCI's format has no health check
    "DOCKER_HOST=unix:///run/podman.sock",
    "PODMAN_IGNORE_CGROUPSV1_WARNING=1",
)
_NETWORK_FEATURES = """
ip link add probe type bridge && ip link add type veth && test -e /proc/sys/net/bridge/bridge-nf-call-iptables &&
nft 'add table ip probe; add chain ip probe out { type nat hook output priority 0; }
  add rule ip probe out dnat to 127.0.0.1'
"""


def require_kernel() -> None:
    """Raise `Unavailable` unless this machine can run a node."""
    require_namespaces()
    parent_cgroups(_CONTROLLERS)
    if "overlay" not in Path("/proc/filesystems").read_text().split():
        raise Unavailable("the node needs overlayfs")
    require("ip"), require("nft")
    if subprocess.run(["unshare", "--net", "sh", "-c", _NETWORK_FEATURES], check=False).returncode:
        raise Unavailable("the node needs bridges, veth, br_netfilter, and nftables with NAT")


class Node:
    """Runs commands in the node, in its directory /source. Their output goes to files in `logs`."""

    def __init__(self, pid: int, joining: Sequence[str], logs: Path, stack: ExitStack) -> None:
        self.logs = logs
        self.root = Path(f"/proc/{pid}/root")
        self.path("/source").mkdir()
        self._enter = [*joining, "nsenter", f"--target={pid}", "--cgroup", *_NAMESPACES]
        self._enter += ["env", "-i", "-C/source", *_ENVIRONMENT]
        self._stack = stack
        self.exported: dict[str, str] = {}
        """Further variables for commands."""

    def path(self, name: str) -> Path:
        return self.root / name.lstrip("/")

    def write(self, name: str, text: str) -> None:
        self.path(name).parent.mkdir(parents=True, exist_ok=True)
        self.path(name).write_text(text)

    def attempt(self, script: str, *, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run shell commands until one fails."""
        command = [*self._enter, *map("=".join, self.exported.items()), "sh", "-ec", script]
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=SECONDS_MAX, check=False)
        with (self.logs / "commands.log").open("a") as log:
            log.write(f"$ {script.strip()}\n{done.stdout[:2000]}{done.stderr}[{done.returncode}]\n")
        return done

    def run(self, script: str, *, stdin: str = "") -> str:
        """Run shell commands that must succeed, and return their output."""
        done = self.attempt(script, stdin=stdin)
        assert done.returncode == 0, f"this failed:\n{script}\n{done.stdout}{done.stderr}"
        return done.stdout

    def wait(self, script: str) -> str:
        """Repeat shell commands until they succeed, and return their output."""

        def output() -> str | None:
            done = self.attempt(script)
            return None if done.returncode else done.stdout

        return wait_for(output, script, seconds_max=SECONDS_MAX, every=3)

    def start(self, *command: str) -> subprocess.Popen[bytes]:
        """Start a daemon, which runs until `kill` or the end of the node."""
        with (self.logs / f"{command[0]}.log").open("ab") as log:
            process = subprocess.Popen([*self._enter, *command], stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self._stack.callback(process.wait)
        return process

    def kill(self, daemon: subprocess.Popen[bytes]) -> None:
        os.kill(_child_of(daemon), signal.SIGKILL)
        daemon.wait()


def _child_of(process: subprocess.Popen[bytes]) -> int:
    """unshare and nsenter stay outside the PID namespace, and run the command as their only child."""
    return int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text())


@contextmanager
def running_node(downloads: Downloads, folder: Path) -> Iterator[Node]:
    """Run the block in the network of a new node, whose files are in the empty `folder`."""
    (logs := folder / "logs").mkdir()
    with ExitStack() as cgroups, ExitStack() as daemons:
        parents = parent_cgroups(_CONTROLLERS)
        groups = {name: cgroups.enter_context(child_cgroup(parent, _LIMITS)) for name, parent in parents.items()}
        creating, joining = namespace_commands(groups)
        boot = [
            "sh",
            Path(__file__).with_name("boot.sh"),
            downloads.node,
            downloads.base,
            downloads.programs,
            ADDRESS,
            *groups,
        ]
        command = [*creating, "unshare", *_NAMESPACES, "--fork", "--kill-child", "--propagation=private", *boot]
        with subprocess.Popen(command, cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as first:
            assert first.stdout.readline() == b"up\n", "the node did not start"
            with network_of(_child_of(first)):
                yield Node(_child_of(first), joining, logs, daemons)
