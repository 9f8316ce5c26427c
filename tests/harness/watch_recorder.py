"""Records watch events and the true history from the members of a simulated cluster."""

from contextlib import AbstractAsyncContextManager
from typing import Final

import trio

from tests.harness.watch_checks import WatchRecord, check_watch
from trioetcd.api import messages as m
from trioetcd.node.calls import ANYONE
from trioetcd.node.service.watch import WatchSession
from trioetcd.testing.member import MemoryMember

_HISTORY_SECONDS: Final = 10.0
_POLL_SECONDS: Final = 0.01


class WatchRecorder:
    """Records the responses of one watcher, attached directly to a member's watch service."""

    def __init__(self, member: MemoryMember, request: m.WatchCreateRequest) -> None:
        self._opened: AbstractAsyncContextManager[WatchSession] = member.services.watch.open(ANYONE)
        self._request = request
        self.record = WatchRecord(request=request, created_revision=0)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Record until cancelled. Calls `started` once the watcher is created."""
        async with self._opened as session:
            session.handle(m.WatchRequest(create_request=self._request))
            created = await session.receive()
            self.record.created_revision = created.header.revision
            task_status.started()
            while True:
                message = await session.receive()
                self.record.responses.append(message.delivery.response(message.header))

    def has_reached(self, revision: int) -> bool:
        """Return True if the watcher has received an event at or after `revision`."""
        events = self.record.events()
        return bool(events) and revision_of(events[-1]) >= revision


def revision_of(event: m.Event) -> int:
    """Return the revision at which an event occurred."""
    assert event.kv is not None
    return event.kv.mod_revision


async def true_history(member: MemoryMember) -> list[m.Event]:
    """Return all events in a member's store, in order."""
    async with trio.open_nursery() as nursery:
        watcher = WatchRecorder(
            member, m.WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=1, prev_kv=True)
        )
        await nursery.start(watcher.run)
        with trio.fail_after(_HISTORY_SECONDS):
            while not watcher.has_reached(member.parts.machine.store.revision):  # noqa: ASYNC110 # virtual time
                await trio.sleep(_POLL_SECONDS)
        nursery.cancel_scope.cancel()
    return watcher.record.events()


async def what_was_told_wrong(watcher: WatchRecorder, member: MemoryMember) -> list[str]:
    """Check a watcher's record against the member's history, and return the violations."""
    return check_watch(watcher.record, await true_history(member))
