"""Runs the commands of a page of the manual as they are there, with free ports, in a folder of the test's."""

from __future__ import annotations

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
"""So that changes of the members need not wait until all have been connected for five seconds."""


class Page:
    """The blocks of commands below the page's headings; members that were started are ended by `stop_all`."""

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
            "ETCDCTL_ENDPOINTS": client,
            # For a member that is started without flags for it: the ports that are its defaults.
            "TRIOETCD_LISTEN_CLIENT_URLS": f"http://{client}",
            "TRIOETCD_ADVERTISE_CLIENT_URLS": f"http://{client}",
            "TRIOETCD_LISTEN_PEER_URLS": f"http://{peer}",
        }
        self.members: dict[str, subprocess.Popen[bytes]] = {}
        self._talking: list[subprocess.Popen[str]] = []

    def blocks(self, heading: str, of: str = "") -> list[str]:
        """The commands of a section, maybe of another page."""
        text = (REPOSITORY / "docs" / (of or self._name)).read_text()
        (section,) = re.findall(rf"^## {heading}\n(.*?)(?=^## |\Z)", text, re.MULTILINE | re.DOTALL)
        found = re.findall(r"^```sh\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
        assert found, f"{heading} has no commands"
        return [self.here(block) for block in found]

    def here(self, command: str) -> str:
        """A command with the ports of this run."""
        return _PORT.sub(lambda match: self._ports[match[0]], command)

    def there(self, command: str, number: str) -> str:
        """The same command for another member, with the name and ports of that number."""
        own = re.findall(r"--name m(\d)", command)[0]
        for port in ("2379", "2380"):
            command = command.replace(self._ports[f"{own}{port}"], self._ports[f"{number}{port}"])
        return command.replace(f"--name m{own}", f"--name m{number}")

    def run(self, command: str) -> str:
        """Run a command to its end; its output. It must succeed."""
        done = subprocess.run(
            ["bash", "-ec", command],
            cwd=self.folder,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=SECONDS_MAX,
            check=False,
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def talk(self, command: str) -> subprocess.Popen[str]:
        """Start a command that says something and goes on."""
        words = ["bash", "-c", f"exec {command}"]
        process = subprocess.Popen(words, cwd=self.folder, env=self.environment, stdout=subprocess.PIPE, text=True)
        self._talking.append(process)
        return process

    def start(self, command: str) -> str:
        """Start a member, and do not wait for it; its name."""
        name = next(iter(re.findall(r"--name (\w+)", command)), "default")
        with (self.folder / f"{name}.log").open("ab") as log:
            self.members[name] = subprocess.Popen(
                ["bash", "-c", f"exec {command}"], cwd=self.folder, env=self.environment, stdout=log, stderr=log
            )
        return name

    def wait_serving(self, command: str) -> None:
        """Return once the member that a command has started serves clients."""
        (port,) = re.findall(r"--listen-client-urls http://127.0.0.1:(\d+)", command)
        self.wait_for(lambda: healthy(("127.0.0.1", int(port))), command)

    def wait_for(self, look: Callable[[], bool], what: str) -> None:
        """Return once something is so."""
        deadline = time.monotonic() + SECONDS_MAX
        while not look():
            assert time.monotonic() < deadline, f"{what}\n{self.logs()}"
            time.sleep(0.1)

    def kill(self, *names: str) -> None:
        """End members as a power cut would."""
        for name in names:
            self.members[name].kill()
        for name in names:
            self.members.pop(name).wait()

    def stop_all(self) -> None:
        """End what runs."""
        for process in (*self.members.values(), *self._talking):
            process.kill()
            process.wait()
            if process.stdout is not None:
                process.stdout.close()

    def logs(self) -> str:
        """The end of each member's log."""
        return "\n".join(f"{file.name}: {file.read_text()[-500:]}" for file in sorted(self.folder.glob("*.log")))
