"""Loads `--client-limits-file`, and loads it again when its content changes.

Certificates are checked when a handshake needs them. Blocking must also end streams that are idle, so this file is
polled. It is read through its path each time, which follows a Kubernetes ConfigMap's symbolic links.
"""

from functools import partial
from pathlib import Path
from typing import Final

import trio

from trioetcd.config import ConfigError
from trioetcd.config.client_limits import parse_limits, read_limits_file
from trioetcd.node.environment import Environment
from trioetcd.scheduling.fairness.clients import Clients
from trioetcd.scheduling.fairness.limits import Limits

POLL_SECONDS: Final = 0.5


class LimitsFile:
    """Keeps the clients' limits equal to the file's last valid content."""

    def __init__(self, path: Path, *, clients: Clients, environment: Environment) -> None:
        """An unusable file does not refuse the start, because one bad copy would stop every member."""
        self._path = path
        self._clients = clients
        self._environment = environment
        self._has_loaded = False
        self._loaded = self._read()
        self._apply(self._parse(self._loaded))

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Poll until cancelled."""
        task_status.started()
        previous = self._loaded
        while True:
            await trio.sleep(POLL_SECONDS)
            current = await self._environment.probe(self._read)
            # A file that is being written may be empty or cut short, and still valid. So two polls must agree.
            if current == previous != self._loaded:
                self._apply(await self._environment.probe(partial(self._parse, current)))
                await self._clients.enforce_limits()
                self._loaded = current
            previous = current

    def _read(self) -> bytes | str:
        """Return the content, or the reason why it cannot be read."""
        try:
            return read_limits_file(self._path, self._environment.read_file)
        except ConfigError as error:
            return str(error)

    def _parse(self, content: bytes | str) -> Limits | str:
        """Return the limits, or the reason why the file cannot be used."""
        try:
            return content if isinstance(content, str) else parse_limits(content, self._path)
        except ConfigError as error:
            return str(error)

    def _apply(self, limits: Limits | str) -> None:
        if isinstance(limits, str):
            self._clients.limits_error = limits
            if self._has_loaded:
                self._environment.log.error("cannot load the client limits; keeping the previous ones", error=limits)
            else:
                self._environment.log.error("cannot load the client limits; no limits apply", error=limits)
            return
        self._has_loaded = True
        self._clients.set_limits(limits)
        entries = limits.entries()
        blocked = sum(entry.blocked for entry in entries)
        self._environment.log.info(
            "loaded the client limits", path=str(self._path), entries=len(entries), blocked=blocked
        )
