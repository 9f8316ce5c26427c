"""Watchers that read slowly, start in the past, request progress, and move between members."""

from __future__ import annotations

import math
from contextlib import suppress
from random import Random

import trio

from tests.simulation.clients import PASSWORD, Clients, Route
from tests.simulation.model import Model
from tests.simulation.workload import ALL_KEYS, KEYS
from trioetcd.api import messages as m
from trioetcd.client import Client, Compacted, EtcdError
from trioetcd.client.transport import BROKEN, Untouched
from trioetcd.client.transport.channel import STALE_TOKEN
from trioetcd.client.transport.methods import METHODS
from trioetcd.testing.watch_checks import WatchRecord, check_watch

HOST = "watcher"
_OWN_STREAM = METHODS[m.WatchRequest]._replace(shares_stream=False, requires_leader=False)
_PROGRESS = m.WatchRequest(progress_request=m.WatchProgressRequest())


class Watcher:
    """Watches at least `KEYS[0]`. `revision` is the last one that events or progress notifications have covered."""

    def __init__(self, clients: Clients, model: Model, random: Random) -> None:
        self.revision = 0
        self._clients = clients
        self._model = model
        self._random = random

    async def run(self) -> None:
        """Open one raw stream after another, so that the client library cannot hide a server's mistake."""
        choice = self._random.choice
        while True:
            request = m.WatchCreateRequest(
                **choice([ALL_KEYS, ALL_KEYS, {"key": KEYS[0]}]),
                start_revision=choice([0, self.revision + 1, self._model.compacted, max(1, self.revision - 10)]),
                prev_kv=choice([True, False]),
                progress_notify=True,
            )
            record = WatchRecord(request=request, created_revision=0)
            try:
                with suppress(EtcdError, Untouched, *BROKEN), trio.move_on_after(choice([2, 2, 6, math.inf])):
                    await self._follow(record, self._clients.route()._replace(host=HOST))
            finally:
                problems = check_watch(record, self._model.events)
                assert not problems, f"a watch broke its guarantees: {request}: {problems}"
            await trio.sleep(0.3)

    async def _follow(self, record: WatchRecord, route: Route) -> None:
        channel, token = await self._clients.channel(route), ""
        if channel.has_credentials:
            login = m.AuthenticateRequest(name=route.user, password=PASSWORD)
            token = (await channel.with_token("").call(login, m.AuthenticateResponse)).token
        channel = channel.forwarding(token, _OWN_STREAM, m.WatchRequest)
        async with channel.stream(m.WatchRequest(create_request=record.request)) as stream:
            while (response := await stream.receive()) is not None:
                if response.canceled:
                    if not any(message in response.cancel_reason for message in STALE_TOKEN):
                        is_justified = record.first_revision < response.compact_revision <= self._model.compacted
                        assert is_justified, f"a watch was wrongly canceled: {record.request}: {response}"
                    return
                if response.created:
                    record.created_revision = response.header.revision
                else:
                    self._record(record, response)
                if route.transport == "grpc" and (response.created or self._random.random() < 0.2):
                    stream.send(_PROGRESS)

    def _record(self, record: WatchRecord, response: m.WatchResponse) -> None:
        record.responses.append(response)
        self._clients.counts["watch events" if response.events else "watch progress"] += len(response.events) or 1
        self.revision = response.events[-1].kv.mod_revision if response.events else response.header.revision
        for event in response.events if record.request.prev_kv else ():
            is_due = event.kv.version != 1 and event.kv.mod_revision > self._model.compacted
            assert event.prev_kv or not is_due, f"a watch event lacks its previous value: {event}"

    async def run_resuming(self, urls: list[str]) -> None:
        """Watch through the client library, which resumes on another member by itself."""
        route = self._clients.route()._replace(url=",".join(urls))
        client = Client(channel=await self._clients.channel(route), random=self._random)
        while True:
            start, position = max(self.revision, 1), 0
            try:
                async with client.watch("", prefix=True, start_revision=start) as watch:
                    async for event in watch:
                        while self._model.events[position].kv.mod_revision < start:
                            position += 1
                        expected = self._model.events[position].kv
                        assert event.kv == expected, f"a resumed watch went wrong: {event.kv}, not {expected}"
                        self.revision, position = expected.mod_revision, position + 1
            except Compacted as error:
                assert start < error.revision <= self._model.compacted, f"a watch was wrongly canceled: {error!r}"  # noqa: PT017
                self.revision = error.revision
            except EtcdError:
                await trio.sleep(0.3)
