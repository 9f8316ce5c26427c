"""The retained changes of a key or a range, as an iteration that ends.

etcd has no RPC for this. A watch replays the past, but does not mark where the past ends. So a linearizable read fixes
the last revision, and the replay is complete once an event or a progress notification reaches it. Silence proves
nothing, because the server may still be scanning the changes of other keys. Servers differ on a progress request that
arrives during a replay:

    trioetcd                        responds after the replay
    etcd since 3.4.31 and 3.5.13    drops it, so it must be repeated, which a JSON stream cannot do
    earlier versions of etcd        may respond before the events (etcd issue 15220), or never (17507), so none is sent

After a silence, a server that confirms replays was only slow, and gets more time on a new stream. On etcd, a replay of
only the newest revision shows whether it does. On trioetcd, that probe could wait for any time behind the replay of one
large revision, even an abandoned one, so trioetcd is recognized by its own RPC instead.

etcd's gRPC proxy ignores progress requests. It also merges a replay into any other watch of the same keys after the
first response, which skips the rest. Not even an event proves anything there, so `Watch` refuses it.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from dataclasses import replace
from random import Random
from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import Code, ErrorKind
from trioetcd.api.standby import Action, StandbyRequest, StandbyResponse
from trioetcd.client.backoff import Backoff
from trioetcd.client.blocks import Reads, pop_nowait
from trioetcd.client.errors import (
    Compacted,
    EtcdError,
    FutureRevision,
    PermissionDenied,
    RolledBack,
    Unavailable,
    Unimplemented,
)
from trioetcd.client.operations.watch import Watch, revision_of, rolled_back
from trioetcd.client.transport.channel import Caller

_SILENCE_SECONDS: Final = 5.0
_SILENCE_FACTOR: Final = 4
"""A new stream repeats the server's scan. Growing quickly keeps the repeated part close to the cost of one scan."""


class History:
    """An async iterator over past events, oldest first; created by `Client.history`.

    It ends after the events of `revision`, or when the block exits. Cancellation does not lose events.
    """

    def __init__(self, *, channel: Caller, request: m.WatchCreateRequest, random: Random) -> None:
        self._channel = channel
        self._request = request
        self._random = random
        self._next_revision = request.start_revision or 1  # every earlier event has been received
        self._events: deque[m.Event] = deque()
        self._reads = Reads("history")
        self._watch: Watch | None = None
        self._silence_seconds = _SILENCE_SECONDS
        self._was_silent = False
        self.revision: int = 0
        """The last revision that the history covers. It includes every write that finished before the call."""
        self.compact_revision: int = 0
        """The changes before this revision are missing, because they were compacted. It is 0 if none are missing."""

    def __aiter__(self) -> History:
        return self

    async def __anext__(self) -> m.Event:
        await self.wait_ready()
        return self._events.popleft()

    async def wait_ready(self) -> None:
        """Wait until `next_nowait` has an event. Raises StopAsyncIteration after the last one."""
        await trio.lowlevel.checkpoint()
        while not self._events:
            if self._is_complete:
                raise StopAsyncIteration
            await self._reads.next(self._receive_events)

    def next_nowait(self) -> m.Event:
        """Return the next event if it has already been received. Raises `trio.WouldBlock` otherwise."""
        return pop_nowait(self._events)

    async def start(self) -> None:
        """Receive the first events, so that both ends of the history are known."""
        while True:
            try:
                return await self._receive_events()
            except Compacted as error:
                is_cut = error.revision > self._next_revision and not isinstance(error, RolledBack)
                if self._request.start_revision or not is_cut:
                    raise
                self._next_revision = self.compact_revision = error.revision
                if error.revision > self.revision:  # read it again: an oversized revision is reported as the next one
                    self.revision = 0
                await self._disconnect()

    async def aclose(self) -> None:
        """End the iteration, and cancel the replay on the server."""
        await self._reads.aclose()
        self._events.clear()
        await self._disconnect()

    @property
    def _is_complete(self) -> bool:
        return 0 < self.revision < self._next_revision

    async def _receive_events(self) -> None:
        backoff, deadline = Backoff(self._random), None
        while not (self._events or self._is_complete):
            if self._watch is None:
                await self._connect()
                continue
            try:
                await self._receive(self._watch)
            except Unavailable:
                await self._disconnect()
                deadline = deadline or self._channel.retry_deadline()
                if not await backoff.wait_until(deadline):
                    raise

    async def _receive(self, watch: Watch) -> None:
        with trio.move_on_after(self._silence_seconds):
            # A member that lags reports the same progress again and again, which counts as silence.
            while not (self._events or self._is_complete):
                response = await watch.next_response()
                self._events.extend([event for event in response.events if revision_of(event) <= self.revision])
                self._next_revision = watch.next_revision
            return
        self._was_silent = True
        self._silence_seconds *= _SILENCE_FACTOR
        await self._disconnect()

    async def _connect(self) -> None:
        """Each connection may reach another member, so its revision and version are checked again."""
        current = await self._read_revision()
        if current < self.revision:
            raise rolled_back(self.revision, current)
        if self._next_revision > current + 1:
            raise FutureRevision(*ErrorKind.FUTURE_REV.value)
        self.revision = self.revision or current
        is_reliable = await self._has_reliable_progress()
        if self._was_silent and (not is_reliable or await self._ignores_progress_requests(current)):
            raise Unimplemented(
                Code.UNIMPLEMENTED,
                f"the server does not confirm that the history is complete, so changes from revision "
                f"{self._next_revision} on may be missing; connect directly to a member of trioetcd, or over gRPC to a "
                "member of etcd 3.5.13 or later",
            )
        self._was_silent = False
        if not is_reliable:  # only a watch that requests progress detects etcd's gRPC proxy
            probe = await self._open_watch(replace(self._request, start_revision=0), requests_progress=True)
            await probe.aclose()
        request = replace(self._request, start_revision=self._next_revision)
        self._watch = await self._open_watch(request, requests_progress=is_reliable)

    async def _disconnect(self) -> None:
        watch, self._watch = self._watch, None
        if watch is not None:
            await watch.aclose()

    async def _open_watch(self, request: m.WatchCreateRequest, *, requests_progress: bool) -> Watch:
        watch = Watch(channel=self._channel, request=request, random=self._random, requests_progress=requests_progress)
        watch.reconnects = False
        with self._channel.default_deadline():
            await watch.start()
        return watch

    async def _read_revision(self) -> int:
        response = await self._channel.call(m.RangeRequest(key=self._request.key, count_only=True), m.RangeResponse)
        return (response.header or m.ResponseHeader()).revision

    async def _has_reliable_progress(self) -> bool:
        try:
            status = await self._channel.call(m.StatusRequest(), m.StatusResponse)
        except PermissionDenied:
            return True  # only recent versions of etcd, such as 3.6, reserve Status for root
        version = tuple(map(int, re.findall(r"\d+", status.version)[:3]))
        return version >= (3, 5, 13) or (3, 4, 31) <= version < (3, 5)

    async def _is_trioetcd(self) -> bool:
        try:
            await self._channel.call(StandbyRequest(action=Action.STATUS), StandbyResponse)
        except EtcdError as error:  # the RPC is reserved for root, but a server that lacks it cannot say so
            return (error.code, error.message) == ErrorKind.PERMISSION_DENIED.value
        return True

    async def _ignores_progress_requests(self, current: int) -> bool:
        if await self._is_trioetcd():
            return False
        request = replace(self._request, start_revision=current, filters=[*m.FilterType])
        try:
            async with aclosing(await self._open_watch(request, requests_progress=True)) as watch:
                with trio.move_on_after(_SILENCE_SECONDS) as silence:
                    await watch.next_response()
        except Compacted, Unavailable:
            return False  # the replay reports such a failure if it lasts
        return silence.cancelled_caught


@asynccontextmanager
async def open_history(*, channel: Caller, request: m.WatchCreateRequest, random: Random) -> AsyncIterator[History]:
    """Start a replay, and close it when the block exits."""
    async with aclosing(History(channel=channel, request=request, random=random)) as history:
        await history.start()
        yield history
