"""Watchers that share streams, read slowly, start in the past, request progress, and move between members."""

import math
from collections.abc import Callable
from contextlib import suppress
from itertools import takewhile
from random import Random

import trio

from tests.harness.watch_checks import WatchRecord, check_watch
from tests.simulation.clients import PASSWORD, Clients, Route
from tests.simulation.model import GUEST, Model
from tests.simulation.requests import ALL_KEYS, KEYS
from tests.simulation.workload import BULK_KEYS
from tests.storage.mvcc.watching import drain
from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.client import Client, Compacted, EtcdError
from trioetcd.client.transport import BROKEN, Messages, Untouched
from trioetcd.client.transport.auth_session import STALE_TOKEN
from trioetcd.client.transport.methods import METHODS
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.watch_stream import WatchStream

HOST = "watcher"
_ALL_WATCHES = -1
_CROWD_STARTS = (*[1] * 7, 10, 10**9)
_OWN_STREAM = METHODS[m.WatchRequest]._replace(shares_stream=False, requires_leader=False)
_PROGRESS = m.WatchRequest(progress_request=m.WatchProgressRequest())


class Crowd:
    """Many watchers of one key inside a member. Their client always keeps up, so compaction must not cancel them."""

    def __init__(self, machine: StateMachine, model: Model) -> None:
        self._machine, self._store = machine, machine.store
        self._model = model
        self._stream = WatchStream(machine.watch_hub, lambda: None, events_max=10**6)
        self._next_revisions = [machine.store.revision + ahead for ahead in _CROWD_STARTS]  # by watch ID
        for revision in self._next_revisions:
            self._stream.create(m.WatchCreateRequest(key=KEYS[0], start_revision=revision, prev_kv=True))
        self.close = self._stream.close

    def receive(self) -> None:
        for delivery in drain(self._stream):
            has_new_store = self._machine.store is not self._store  # a snapshot may lack the history
            assert has_new_store or not delivery.canceled, (
                f"a watcher was canceled although it was not lagging: {delivery}"
            )
            if delivery.events:
                first, last = self._next_revisions[delivery.watch_id], delivery.revision
                missed = [one for one in self._model.events if first <= one.kv.mod_revision <= last]
                actual, expected = (
                    [(one.kv, has_new_store or one.prev_kv) for one in events]
                    for events in (delivery.events, [one for one in missed if one.kv.key == KEYS[0]])
                )
                assert actual == expected, (
                    f"a watcher on a shared key got the wrong events: expected {expected}, got {actual}"
                )
                self._next_revisions[delivery.watch_id] = last + 1


class Watcher:
    """Watches at least `KEYS[0]`. `revision` is the last one that events or progress notifications have covered."""

    def __init__(self, clients: Clients, model: Model, random: Random) -> None:
        self.revision = 0
        self._clients = clients
        self._model = model
        self._random = random
        self._active: dict[int, WatchRecord] = {}  # the open watches, by ID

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
            records = {0: WatchRecord(request=request, created_revision=0)}
            try:
                with suppress(EtcdError, Untouched, *BROKEN), trio.move_on_after(choice([2, 2, 6, math.inf])):
                    await self._follow(records, self._clients.route()._replace(host=HOST))
            finally:
                self._active = {}
                for record in records.values():
                    problems = check_watch(record, self._model.events)
                    assert not problems, f"a watch violated etcd's watch guarantees: {record.request}: {problems}"
            await trio.sleep(0.3)

    def _extra_watch(self, watch_id: int) -> m.WatchCreateRequest:
        choice = self._random.choice
        key, end = sorted(self._random.sample([*KEYS, b"k0", *BULK_KEYS[::24]], 2))
        return m.WatchCreateRequest(
            key=key,
            range_end=choice([b"", end, end, b"\0"]),
            start_revision=choice([0, max(1, self.revision - 5), self._model.compacted, *self._future_revisions()]),
            filters=choice([[], [], [m.FilterType.NOPUT], [m.FilterType.NODELETE]]),
            prev_kv=choice([True, False]),
            progress_notify=choice([True, False]),
            fragment=choice([True, False]),
            watch_id=watch_id,
        )

    def _future_revisions(self) -> list[int]:
        return [self.revision + 3, self._model.revision + self._random.choice([10, 30, 10**9])]

    def is_caught_up(self) -> bool:
        """Return whether all open watches have received their last event."""
        for record in self._active.values():
            events = (one for one in reversed(self._model.events) if record.wants(one))
            last = next((one.kv.mod_revision for one in events), 0)
            if last >= record.first_revision and last not in (one.kv.mod_revision for one in record.events()):
                return False
        return self.revision == self._model.revision

    async def _follow(self, records: dict[int, WatchRecord], route: Route) -> None:
        channel, token, user = await self._clients.channel(route), "", route.user
        access_changes = len(self._model.guest_access) - 1  # the member applies these before it accepts a new token
        if channel.has_credentials:
            user = GUEST if self._random.random() < 0.3 else user
            login = m.AuthenticateRequest(name=user, password=PASSWORD)
            token = (await channel.with_token("").call(login, m.AuthenticateResponse)).token
        channel, request = channel.forwarding(token, _OWN_STREAM, m.WatchRequest), records[0].request
        async with channel.stream(m.WatchRequest(create_request=request)) as stream:
            response = await stream.receive()
            if response is None or any(message in response.cancel_reason for message in STALE_TOKEN):
                return
            is_permitted = ErrorKind.PERMISSION_DENIED.message not in response.cancel_reason
            expected = self._clients.permissions(request, access_changes) if user == GUEST else [True]
            assert is_permitted in expected, f"a watch was wrongly allowed or denied: {request}: {response}"
            if is_permitted:

                def may_be_denied() -> bool:
                    return user == GUEST and False in self._clients.permissions(request, access_changes)

                can_send = route.transport == "grpc" and user != GUEST
                await self._receive(stream, response, records, may_be_denied, can_send=can_send)

    async def _receive(
        self,
        stream: Messages,
        response: m.WatchResponse | None,
        records: dict[int, WatchRecord],
        may_be_denied: Callable[[], bool],
        *,
        can_send: bool,
    ) -> None:
        """Record responses until the first watch ends, while other watches on the stream come and go."""
        active = self._active
        canceling: set[int] = set()
        while response is not None:
            watch_id = response.watch_id
            if response.fragment:
                rest = await stream.receive()
                if rest is None:
                    return
                assert rest.watch_id == watch_id, (
                    f"a fragmented response was interleaved with another watch's response: {rest}"
                )
                response, rest.events = rest, [*response.events, *rest.events]
                continue
            if response.canceled:
                if any(message in response.cancel_reason for message in STALE_TOKEN):
                    return
                if ErrorKind.PERMISSION_DENIED.message in response.cancel_reason and may_be_denied():
                    self._check_resumable(records[watch_id], response.compact_revision)
                    return
                is_compacted = records[watch_id].first_revision < response.compact_revision <= self._model.compacted
                assert is_compacted or watch_id in canceling, f"a watch was wrongly canceled: {response}"
                active.pop(watch_id, None)
                if not watch_id:
                    return
            elif response.created:
                active[watch_id] = records[watch_id]
                active[watch_id].created_revision = response.header.revision
            else:
                assert watch_id in (*active, _ALL_WATCHES), f"a response names a watch that is not active: {response}"
                for record in active.values() if watch_id == _ALL_WATCHES else [active[watch_id]]:
                    self._record(record, response)
            if can_send and (response.created or self._random.random() < 0.2):
                stream.send(self._next_request(records, [one for one in active if one not in canceling], canceling))
            response = await stream.receive()

    def _check_resumable(self, record: WatchRecord, revision: int) -> None:
        """A watch that has lost access names the revision at which it can resume without missing an event."""
        if not record.created_revision:
            return
        received = {one.kv.mod_revision for one in record.events()}
        due = {one.kv.mod_revision for one in self._model.events if record.wants(one)}
        missed = sorted(one for one in due - received if record.first_revision <= one < revision)
        assert not missed, f"a revoked watch that resumes at {revision} would miss the revisions {missed}"

    def _next_request(self, records: dict[int, WatchRecord], active: list[int], canceling: set[int]) -> m.WatchRequest:
        if self._random.random() < (0.7 if len(records) > 2 else 0.3):
            return _PROGRESS
        if len(active) > self._random.randint(1, 3):
            canceling.add(watch_id := self._random.choice(active[1:]))
            return m.WatchRequest(cancel_request=m.WatchCancelRequest(watch_id=watch_id))
        request = self._extra_watch(len(records))
        records[request.watch_id] = WatchRecord(request=request, created_revision=0)
        return m.WatchRequest(create_request=request)

    def _record(self, record: WatchRecord, response: m.WatchResponse) -> None:
        record.responses.append(response)
        if response.events:
            self._check_header(record, response)
        self._clients.counts["watch events" if response.events else "watch progress"] += len(response.events) or 1
        if not record.request.watch_id:
            self.revision = response.events[-1].kv.mod_revision if response.events else response.header.revision
        for event in response.events if record.request.prev_kv else ():
            is_due = event.kv.version != 1 and event.kv.mod_revision > self._model.compacted
            assert event.prev_kv or not is_due, f"a watch event lacks its previous value: {event}"

    def _check_header(self, record: WatchRecord, response: m.WatchResponse) -> None:
        """Stricter than `check_watch`, because etcd itself breaks this rule in a replay of over 1,000 revisions."""
        last, covered = response.events[-1].kv.mod_revision, response.header.revision
        assert last <= covered <= self._model.revision, f"a watch response has an impossible header: {response}"
        for event in takewhile(lambda one: one.kv.mod_revision > last, reversed(self._model.events)):
            assert event.kv.mod_revision > covered or not record.wants(event), (
                f"a header covers an event that its watcher has yet to receive: {covered}: {event}"
            )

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
                        assert event.kv == expected, (
                            f"a resumed watch delivered the wrong event: expected {expected}, got {event.kv}"
                        )
                        self.revision, position = expected.mod_revision, position + 1
            except Compacted as error:
                assert start < error.revision <= self._model.compacted, f"a watch was wrongly canceled: {error!r}"  # noqa: PT017
                self.revision = error.revision
            except EtcdError:
                await trio.sleep(0.3)
