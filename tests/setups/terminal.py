"""Finds commands and settings in the output of a real process, and runs them as a user who pastes them would.

A real shell splits and expands each line. `trioetcd` is a shell function that only reports its arguments, which the
launcher then runs. As in zsh, an unquoted pattern that matches no file is an error.
"""

import json
import re
import subprocess
from collections.abc import Mapping

from tests.setups.clusters import Cluster, Member
from tests.setups.launcher import Process
from tests.setups.printed_sites import command_at

READY = "ready to serve client requests"


def text_of(process: Process) -> str:
    """Return the complete lines of the output, with each field of a JSON log entry on a line of its own."""
    lines = [line for output in (process.stdout, process.stderr) for line in output.split("\n")[:-1]]
    return "\n".join(str(one) for line in lines for one in (json.loads(line).values() if line[:2] == '{"' else [line]))


def find(process: Process, start: str) -> str:
    """Wait for the first command that begins with `start`. It is in backticks, or else it ends its line."""
    quoted = re.escape(start)
    pattern = re.compile(rf"(?<=`){quoted}[^`]*(?=`)|(?:(?<=: )|(?<=^  )){quoted}.*", re.MULTILINE)
    return process.until(lambda: pattern.search(text_of(process)))[0]


def refused(process: Process) -> Process:
    assert process.wait().code, str(process)
    assert "Traceback" not in process.stderr, str(process)
    return process


def move_aside(member: Member) -> None:
    for path in (member.data_dir, member.wal_dir):
        if path is not None and path.exists():
            path.rename(f"{path}.aside-{member.process.pid}")


class Terminal:
    """An operator's shell. `pasted` collects the names of the commands that were run as printed."""

    def __init__(self, cluster: Cluster, pasted: set[str]) -> None:
        self.cluster = cluster
        self.pasted = pasted
        setup = cluster.setup
        # test_commands.py checks that these setups refuse an operator's commands, so root gives them to the leader.
        self._as_admin = setup.user != "root" or setup.endpoint == "learner" or setup.front == "grpc-proxy"
        self.endpoints = cluster.leader.url if self._as_admin else cluster.endpoints

    def start(self, *words: object, source: Cluster | None = None, **variables: str) -> Process:
        """Start a command with the endpoints and the login in its environment."""
        return self.cluster.start(*words, as_admin=self._as_admin, source=source, **variables)

    def start_with_flags(self, *words: object) -> Process:
        """Start a command as the setup's user, with the endpoints and the login on its command line."""
        given = self.cluster.variables() | {"ETCDCTL_ENDPOINTS": self.cluster.endpoints}
        flags = [f"--{name.removeprefix('ETCDCTL_').lower().replace('_', '-')}={one}" for name, one in given.items()]
        return self.cluster.workshop.start(*words, *flags, cwd=self.cluster.folder)

    def shell(self, script: str) -> str:
        command = ["bash", "--norc", "-e", "-O", "failglob", "-c", script]
        done = subprocess.run(command, cwd=self.cluster.folder, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"{script}\n{done.stderr}"
        return done.stdout

    def words(self, line: str, fill: Mapping[str, str] = {}) -> list[str]:
        """Return the arguments of a printed command. `fill` has the text for each of its placeholders."""
        for placeholder, text in fill.items():
            assert placeholder in line, line
            line = line.replace(placeholder, text)
        words = self.shell(f"trioetcd() {{ printf '%s\\0' \"$@\"; }}\n{line}").split("\0")[:-1]
        self.pasted.add(command_at(" ".join(words)))
        return words

    def paste(self, line: str, *more: object, source: Cluster | None = None) -> Process:
        """Run a command in the shell in which it was printed. `more` is what the text tells the user to add."""
        return self.start(*self.words(line), *more, source=source)

    def paste_elsewhere(self, line: str) -> Process:
        """Run a member's advice in a shell that has the login, but whose default endpoint is not this cluster."""
        fill = dict.fromkeys(re.findall(r"(?:OTHER-)?MEMBER-URL", line), f"'{self.endpoints}'")
        return self.start(*self.words(line, fill), ETCDCTL_ENDPOINTS=self.cluster.broken_url)

    def paste_without_settings(self, line: str) -> Process:
        """Run a command that must have all connection flags. The user types the password when it asks for one."""
        cluster = self.cluster
        variables = {name: value for name, value in cluster.variables().items() if name.endswith("_TIMEOUT")}
        variables["ETCDCTL_ENDPOINTS"] = cluster.broken_url
        password = f"{cluster.workshop.passwords[cluster.setup.user]}\n"
        return cluster.workshop.start(*self.words(line), cwd=cluster.folder, variables=variables, stdin=password)

    def variables(self, process: Process) -> dict[str, str]:
        """Return the variables that the shell gets from the printed `ETCD_` lines."""
        lines = process.until(lambda: re.findall(r"^ETCD_\w+=.*", text_of(process), re.MULTILINE))
        names = [line.partition("=")[0] for line in lines]
        script = "\n".join([*lines, *(f"printf '%s\\0' \"${name}\"" for name in names)])
        return dict(zip(names, self.shell(script).split("\0")[:-1], strict=True))

    def serve(self, member: Member, *words: object, **variables: str) -> None:
        """Start a member with only its own directories, listen URLs, client URLs and certificates added."""
        own = [f"--data-dir={member.data_dir}", *member.wal_flags, *member.flags]
        member.process = self.cluster.workshop.start(*words, *own, cwd=self.cluster.folder, variables=variables)
        member.process.expect(READY)
