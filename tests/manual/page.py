"""Runs the commands on a page of the manual as written, with free ports, in a temporary directory."""

import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from tests.harness.servers import REPOSITORY, free_ports, healthy

SECONDS_MAX = 100.0
_PORT = re.compile(r"(?<=:)[2-6]?23(?:79|80)\b")
_VARIABLES = {"TRIOETCD_STRICT_RECONFIG_CHECK": "false", "TRIOETCD_LOG_LEVEL": "warn"}
"""Lets membership changes skip the wait until all members have been connected for five seconds."""


class Page:
    """The command blocks of a page, by heading. `stop_all` stops the members that they start."""

    def __init__(self, name: str, folder: Path) -> None:
        self._name = name
        names = [f"{number}{port}" for number in ("", *"23456") for port in ("2379", "2380")]
        self._ports = dict(zip(names, map(str, free_ports(len(names))), strict=True))
        self.folder = folder
        (folder / ".venv" / "bin").mkdir(parents=True)
        program = folder / ".venv" / "bin" / "trioetcd"
        program.write_text(f'#!/bin/sh\nexec {sys.executable} -m trioetcd "$@"\n')
        program.chmod(0o755)
        client, peer = (f"127.0.0.1:{self._ports[port]}" for port in ("2379", "2380"))
        self.environment = {
            **os.environ,
            **_VARIABLES,
            "PATH": f"{program.parent}{os.pathsep}{os.environ['PATH']}",
            "ETCDCTL_ENDPOINTS": client,
            # Replaces the default ports for a member that is started without URL flags.
            "TRIOETCD_LISTEN_CLIENT_URLS": f"http://{client}",
            "TRIOETCD_ADVERTISE_CLIENT_URLS": f"http://{client}",
            "TRIOETCD_LISTEN_PEER_URLS": f"http://{peer}",
        }
        self.members: dict[str, subprocess.Popen[bytes]] = {}
        self._talking: list[subprocess.Popen[str]] = []

    def blocks(self, heading: str, of: str = "") -> list[str]:
        """Return the commands in a section of this page or another one."""
        text = (REPOSITORY / "docs" / (of or self._name)).read_text()
        (section,) = re.findall(rf"^## {heading}\n(.*?)(?=^## |\Z)", text, re.MULTILINE | re.DOTALL)
        found = re.findall(r"^```sh\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
        assert found, f"the docs section {heading!r} has no shell code blocks"
        return [self.here(block) for block in found]

    def here(self, command: str) -> str:
        """Return the command with this run's ports."""
        return _PORT.sub(lambda match: self._ports[match[0]], command)

    def there(self, command: str, number: str) -> str:
        """Adapt a command to the name and ports of another member."""
        own = re.findall(r"--name m(\d)", command)[0]
        for port in ("2379", "2380"):
            command = command.replace(self._ports[f"{own}{port}"], self._ports[f"{number}{port}"])
        return command.replace(f"--name m{own}", f"--name m{number}")

    def run(self, command: str) -> str:
        """Run a command, check that it succeeds, and return its output."""
        done = subprocess.run(
            ["bash", "-ec", command],
            cwd=self.folder,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=SECONDS_MAX,
            check=False,
        )
        assert done.returncode == 0, f"a documented command failed: {command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def compact(self) -> None:
        """Write twice and discard the key history, as on a store that has been in use."""
        self.run("trioetcd put used 1")
        revision = json.loads(self.run("trioetcd put used 2 -w json"))["header"]["revision"]
        self.run(f"trioetcd compaction {revision}")

    def talk(self, command: str) -> subprocess.Popen[str]:
        """Start a long-running command whose output the test reads."""
        words = ["bash", "-c", f"exec {command}"]
        process = subprocess.Popen(words, cwd=self.folder, env=self.environment, stdout=subprocess.PIPE, text=True)
        self._talking.append(process)
        return process

    def start(self, command: str) -> str:
        """Start a member without waiting for it, and return its name."""
        name = next(iter(re.findall(r"--name (\w+)", command)), "default")
        with (self.folder / f"{name}.log").open("ab") as log:
            self.members[name] = subprocess.Popen(
                ["bash", "-c", f"exec {command}"], cwd=self.folder, env=self.environment, stdout=log, stderr=log
            )
        return name

    def wait_serving(self, command: str) -> None:
        """Wait until the member that a command started serves clients."""
        (port,) = re.findall(r"--listen-client-urls http://127.0.0.1:(\d+)", command)
        self.wait_for(lambda: healthy(("127.0.0.1", int(port))), command)

    def wait_for(self, look: Callable[[], bool], what: str) -> None:
        """Wait until a condition holds."""
        deadline = time.monotonic() + SECONDS_MAX
        while not look():
            assert time.monotonic() < deadline, f"timed out waiting for {what}\n{self.logs()}"
            time.sleep(0.1)

    def kill(self, *names: str) -> None:
        """Kill members with SIGKILL."""
        for name in names:
            self.members[name].kill()
        for name in names:
            self.members.pop(name).wait()

    def stop_all(self) -> None:
        """Stop all running processes."""
        for process in (*self.members.values(), *self._talking):
            process.kill()
            process.wait()
            if process.stdout is not None:
                process.stdout.close()

    def logs(self) -> str:
        """Return the last lines of each member's log."""
        return "\n".join(f"{file.name}: {file.read_text()[-500:]}" for file in sorted(self.folder.glob("*.log")))
