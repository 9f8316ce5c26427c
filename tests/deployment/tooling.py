"""What deployment tools see of trioetcd: programs named etcd, etcdctl and etcdutl, and the members that they start."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.harness.calls import wait_for
from tests.harness.releases import PREVIOUS, earlier_command, extract_earlier_version
from tests.harness.servers import Server

SECONDS_MAX = 120.0


class Programs:
    """Links to trioetcd under etcd's names, as in the container image. `variables` apply to every etcdctl call."""

    def __init__(self, folder: Path, **variables: str) -> None:
        self._folder = folder / "bin"
        self._folder.mkdir()
        for name in ("etcd", "etcdctl", "etcdutl"):
            (self._folder / name).symlink_to(Path(sys.executable).with_name("trioetcd"))
        self.etcd = [str(self._folder / "etcd")]
        self.variables = {"PATH": f"{self._folder}:{os.environ['PATH']}", **variables}

    def previous_etcd(self) -> list[str]:
        return earlier_command(extract_earlier_version(self._folder / "previous", PREVIOUS))

    def run(self, line: str, *at: str) -> subprocess.CompletedProcess[str]:
        """Run a shell command with the endpoints `at`."""
        return subprocess.run(
            ["bash", "-o", "pipefail", "-c", line],
            env=self.variables | {"ETCDCTL_ENDPOINTS": ",".join(at)},
            cwd=self._folder.parent,
            input="",
            capture_output=True,
            text=True,
            timeout=SECONDS_MAX,
            check=False,
        )

    def once(self, line: str, *at: str) -> str:
        """Run a step that the tool does not repeat. A loaded machine may need more than the default timeout."""
        done = self.run(f"export ETCDCTL_COMMAND_TIMEOUT=1m; {line}", *at)
        assert done.returncode == 0, f"{line}: {done.stderr}"
        return done.stdout

    def until(self, line: str, *at: str) -> str:
        """Run a step that the tool repeats until it succeeds."""
        errors = [""]

        def attempt() -> str | None:
            done = self.run(line, *at)
            errors[0] = done.stderr
            return None if done.returncode else done.stdout

        try:
            return wait_for(attempt, line, seconds_max=SECONDS_MAX, every=1.0)
        except RuntimeError as error:
            error.add_note(errors[0])
            raise

    def member_id(self, peer_url: str, *at: str) -> str:
        """Return the hexadecimal ID of the member with this peer URL, or an empty string."""
        members = json.loads(self.once("etcdctl member list -w json", *at))["members"]
        return "".join(f"{member['ID']:x}" for member in members if member["peerURLs"] == [peer_url])

    def assert_holds(self, keys: Sequence[str], *at: str) -> None:
        """Check that the endpoints are all the members of one cluster, all vote, and all serve exactly these keys."""
        members = json.loads(self.once("etcdctl member list -w json", *at))["members"]
        assert [member.get("isLearner", False) for member in members] == [False] * len(at)
        found = [json.loads(self.once("etcdctl get '' --prefix -w json", one)) for one in at]
        assert len({(one["header"]["cluster_id"], json.dumps(one["kvs"])) for one in found}) == 1
        assert self.once("etcdctl get '' --prefix --keys-only", *at).split() == sorted(keys)


def peer_url(server: Server) -> str:
    return server.client_url.replace(f":{server.client_port}", f":{server.peer_port}")


def initial_cluster(servers: Sequence[Server]) -> str:
    return ",".join(f"{server.name}={peer_url(server)}" for server in servers)


def urls(servers: Sequence[Server]) -> list[str]:
    return [server.client_url for server in servers]


def with_variables(program: Sequence[str], variables: Mapping[str, object]) -> list[str]:
    """Return a command that sets `ETCD_*` variables, whose names are given without the prefix."""
    return ["env", *(f"ETCD_{name}={value}" for name, value in variables.items()), *program]


@contextmanager
def supervised(servers: Sequence[Server]) -> Iterator[None]:
    """Kill whichever members are running after the block, and attach their logs to a failure."""
    try:
        yield
    except BaseException as error:
        for server in servers:
            error.add_note(f"--- {server.name}\n{server.log_tail(5)}")
        raise
    finally:
        for server in servers:
            if server.process is not None:
                server.kill()
