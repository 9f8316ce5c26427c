"""systemd readiness and watchdog notifications; see sd_notify(3) and sd_watchdog_enabled(3)."""

import os
import socket
from collections.abc import Mapping
from typing import Final

import trio

from trioetcd.log import Logger

_MICROSECONDS: Final = 1_000_000


class ServiceManager:
    """Sends the state of this process to the service manager's datagram socket."""

    def __init__(self, environment: Mapping[str, str], *, log: Logger) -> None:
        address = environment.get("NOTIFY_SOCKET", "")
        self._address = f"\0{address[1:]}" if address.startswith("@") else address
        microseconds = environment.get("WATCHDOG_USEC", "")
        is_for_this_process = environment.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
        is_number = microseconds.isascii() and microseconds.isdigit()
        self.watchdog_seconds = int(microseconds) / _MICROSECONDS if is_for_this_process and is_number else 0.0
        self._log = log
        self._ready = trio.Event()

    def notify(self, state: str) -> None:
        """Send a state such as `READY=1`. A failure is logged and has no other effect."""
        if state == "READY=1":
            self._ready.set()
        if not self._address:
            return
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
                sock.setblocking(False)
                sock.sendto(state.encode(), self._address)
        except OSError as error:
            self._log.warning("could not notify the service manager", state=state, error=str(error))

    async def ping_watchdog(self) -> None:
        """Ping twice per watchdog interval until cancelled. Return immediately if the watchdog is disabled.

        The pings begin after `READY=1`. An earlier one would arm the watchdog, and recovery sends none.
        """
        while self.watchdog_seconds:
            await self._ready.wait()
            self.notify("WATCHDOG=1")
            await trio.sleep(self.watchdog_seconds / 2)
