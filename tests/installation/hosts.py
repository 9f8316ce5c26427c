"""Four hosts for the tutorial, each a network namespace and a mount namespace. This requires root.

Each host has its own /etc, /opt, /home, /var/lib and /usr/local, and cannot reach the internet. The
reader is an unprivileged user. Python, pip, useradd, curl and Prometheus are real. The programs in `stand_ins` replace:

    ssh, scp    enter the other host's namespaces; nothing is encrypted or authenticated
    python3.14  runs the supported Python, in place of the one that contrib/install-python.sh downloads
    sudo        changes to root, and resets the environment
    apt-get     does nothing for packages that the machine has, and unpacks Debian's Prometheus
    systemctl   runs a unit's command with its user, environment, state directory, readiness and restart delay; it
                ignores the sandbox settings and the watchdog

pip installs from a directory of wheels that were downloaded beforehand.
"""

import shlex
import shutil
import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.harness.namespaces import network_of, pod_network

ADDRESSES = ("10.244.0.11", "10.244.0.12", "10.244.0.13", "10.244.0.14")
PYTHON_VERSION = "3.14"
SHARED = Path("/run/shared")
"""Where every host sees the test's directory."""
SECONDS_MAX = 400

_BOOT = """
set -e
mount -t tmpfs none /run
mount --bind -o X-mount.mkdir "$1" /run/shared
mount --bind -o X-mount.mkdir "$3" /run/python
mkdir /run/etc /run/overlay /run/units
mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/overlay /etc
for directory in /opt /home ~root /var/lib /var/log /usr/local; do mount -t tmpfs -o mode=755 none $directory; done
install -D -t /usr/local/bin /run/shared/stand_ins/*
mount -t tmpfs none /tmp
useradd --create-home --non-unique --uid 51234 reader
printf '[global]\\nno-index = true\\nfind-links = /run/shared/wheels\\n' > /etc/pip.conf
echo $$ > /run/shared/$2.pid
echo $2 > /run/address
echo booted
exec cat
"""
_PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class Session:
    """The reader's shell on the first host. Variables and the working directory carry over between blocks."""

    def __init__(self, folder: Path, first_pid: int) -> None:
        self._folder = folder
        self._first_pid = first_pid
        self._enter = ["nsenter", f"--target={first_pid}", "--mount", "--net"]

    def attempt(self, block: str) -> subprocess.CompletedProcess[str]:
        """Run commands until the first one fails."""
        names = "HOST[0-9S]|SOURCE|OLD|PACKAGE|LEADER|ETCDCTL_.*"
        save = f'declare -p $(compgen -v | grep -E "^({names})$") PATH; echo "cd $PWD"'
        script = f"touch ~/.session; . ~/.session\nset -eo pipefail\n{block}\n{{ {save}; }} > ~/.session"
        return subprocess.run(
            [*self._enter, "/usr/local/bin/ssh", ADDRESSES[0], f"bash -c {shlex.quote(script)}"],
            env={"PATH": _PATH},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=SECONDS_MAX,
            check=False,
        )

    def run(self, block: str) -> str:
        done = self.attempt(block)
        assert done.returncode == 0, f"{block}\n{done.stdout}{done.stderr}\n{self._logs()}"
        return done.stdout

    def repeat(self, block: str, expected: Mapping[str, int]) -> str:
        """Stand in for "wait, then check": repeat until the output has each text the expected number of times."""
        deadline = time.monotonic() + SECONDS_MAX / 4
        while True:
            done = self.attempt(block)
            if done.returncode == 0 and all(done.stdout.count(text) == count for text, count in expected.items()):
                return done.stdout
            assert time.monotonic() < deadline, f"{block}\n{done.stdout}{done.stderr}\n{self._logs()}"
            time.sleep(2)

    @contextmanager
    def tunnel(self) -> Iterator[None]:
        """Stand in for `ssh -L`: the processes that the block starts share the first host's loopback interface."""
        with network_of(self._first_pid):
            yield

    def _logs(self) -> str:
        return "\n".join(f"{file.name}: {file.read_text()[-1500:]}" for file in sorted(self._folder.glob("*.log")))


@contextmanager
def four_hosts(folder: Path, python_prefix: str) -> Iterator[Session]:
    """Start the hosts. Their services stop when the block ends, or when this process dies."""
    folder.chmod(0o755)
    shutil.copytree(Path(__file__).with_name("stand_ins"), folder / "stand_ins")
    with pod_network() as network, ExitStack() as stack:
        pids = []
        for address in ADDRESSES:
            boot = ["sh", "-c", _BOOT, "sh", str(folder), address, python_prefix]
            command = [*network.attach(address), "unshare", "--mount", "--propagation=private", *boot]
            host = stack.enter_context(
                subprocess.Popen(command, env={"PATH": _PATH}, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            )
            assert host.stdout.readline() == "booted\n"
            pids.append(host.pid)
        yield Session(folder, pids[0])
