"""Loads `--client-limits-file`, and loads it again when its content changes.

Certificates are checked when a handshake needs them. Blocking must also end streams that are idle, so this file is
polled. It is read through its path each time, which follows a Kubernetes ConfigMap's symbolic links.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Final

import trio

from trioetcd.config import ConfigError, StartRefused
from trioetcd.config.client_limits import parse_limits, read_limits_file
from trioetcd.fairness.clients import Clients
from trioetcd.fairness.limits import Limits
from trioetcd.node.environment import Environment

POLL_SECONDS: Final = 0.5


def load_at_start(path: Path, environment: Environment) -> tuple[bytes, Limits]:
    """Return the file's content and its limits. Raises `StartRefused`."""
    try:
        content = read_limits_file(path, environment.read_file)
        return content, parse_limits(content, path)
    except ConfigError as error:
        raise StartRefused(str(error)) from error


class LimitsFile:
    """Keeps the clients' limits equal to the file's last valid content."""

    def __init__(self, path: Path, *, clients: Clients, environment: Environment) -> None:
        """Raises `StartRefused` if the file cannot be used."""
        self._path = path
        self._clients = clients
        self._environment = environment
        content, limits = load_at_start(path, environment)
        self._loaded: bytes | str = content
        self._set(limits)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Poll until cancelled."""
        task_status.started()
        previous = self._loaded
        while True:
            await trio.sleep(POLL_SECONDS)
            current = await self._environment.probe(self._read)
            # A file that is being written may be empty or cut short, and still valid. So two polls must agree.
            if current == previous != self._loaded:
                await self._load(current)
                self._loaded = current
            previous = current

    def _read(self) -> bytes | str:
        """Return the content, or the reason why it cannot be read."""
        try:
            return read_limits_file(self._path, self._environment.read_file)
        except ConfigError as error:
            return str(error)

    def _parse(self, content: bytes) -> Limits | str:
        try:
            return parse_limits(content, self._path)
        except ConfigError as error:
            return str(error)

    async def _load(self, content: bytes | str) -> None:
        limits = content if isinstance(content, str) else await self._environment.probe(partial(self._parse, content))
        if isinstance(limits, str):
            self._clients.limits_error = limits
            self._environment.log.error("cannot load the client limits; keeping the previous ones", error=limits)
        else:
            self._set(limits)
            await self._clients.enforce_limits()

    def _set(self, limits: Limits) -> None:
        self._clients.set_limits(limits)
        entries = limits.entries()
        blocked = sum(entry.blocked for entry in entries)
        self._environment.log.info(
            "loaded the client limits", path=str(self._path), entries=len(entries), blocked=blocked
        )
