"""A service that relays numbered events to an outside sink, with two bugs that only a deployment shows.

    "early_position"    it advances its position before the delivery, and a graceful shutdown saves that position
    "key_per_host"      the position's key contains the host name, so a successor resumes from its own old position

It was written after the odds of `random_faults` had been fixed.
"""

import asyncio
import logging
import signal
import socket
from contextlib import suppress

from tests.testing.planted_programs import ENDPOINTS, SECONDS, Violation
from trioetcd.client import EtcdError, put_op
from trioetcd.client.aio import connect

BUGS = ("early_position", "key_per_host")
BATCH = 4
LOG = logging.getLogger("relay")


class Superseded(Exception):
    pass


class Sink:
    """It refuses earlier lock holders. Events may arrive twice, but only the last `BATCH`."""

    def __init__(self):
        self.events = []
        self._token = 0

    def add(self, event, token):
        if token < self._token:
            raise Superseded
        self._token = token
        self.events.append(event)

    def check(self):
        if missing := set(range(max(self.events))) - set(self.events):
            raise Violation(f"the events {sorted(missing)} never arrived")
        for index, event in enumerate(self.events):
            if event <= (newest := max(self.events[: index + 1])) - BATCH:
                raise Violation(f"event {event} arrived again after event {newest}")


class Relay:
    def __init__(self, sink, bug):
        self._sink, self._bug = sink, bug
        self._key = f"positions/{socket.gethostname() if bug == 'key_per_host' else 'relay'}"
        self._is_stopping = False
        self._position = 0

    async def run(self):
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, self._stop, asyncio.current_task())
        async with connect(ENDPOINTS) as client:
            while not self._is_stopping:
                with suppress(EtcdError, Superseded):
                    async with client.lock("relay") as lock:
                        await self._lead(client, lock)
                await asyncio.sleep(0.5)

    def _stop(self, task):
        LOG.info("shutting down")
        self._is_stopping = True
        task.cancel()

    async def _lead(self, client, lock):
        self._position = int(await client.get_value(self._key) or 0)
        LOG.info("took the lock, and read %s = %d", self._key, self._position)
        try:
            while True:
                event = self._position
                if self._bug == "early_position":
                    self._position = event + 1
                await asyncio.sleep(0.5)  # the request to the sink
                self._sink.add(event, lock.revision)
                LOG.info("delivered event %d", event)
                self._position = event + 1
                if self._position % BATCH == 0:
                    await self._save(client, lock)
        finally:
            if self._is_stopping:
                await self._save(client, lock)

    async def _save(self, client, lock):
        if not (await client.txn(compare=[lock.guard], success=[put_op(self._key, self._position)])).succeeded:
            raise Superseded
        LOG.info("saved %s = %d", self._key, self._position)


async def deploy(etcd, faults, bug, env=None):
    """Return how many events have arrived, or raise `Violation`."""
    sink = Sink()
    for name in ("web-1", "web-2"):
        etcd.spawn(lambda: Relay(sink, bug).run(), name, env=env)
    async with faults:
        await asyncio.sleep(SECONDS)
    await asyncio.sleep(2)
    sink.check()
    return len(set(sink.events))
