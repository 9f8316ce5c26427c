"""Sends the answers of one turn together.

While many connections are served at once, each send wakes a client that then takes the processor from us, for one
answer. So answers that are made in the same turn of the scheduler are gathered, and sent one right after the other: by
the reader once it has served all sockets that were ready, else in the next turn. The clients wake once. Measured with
ranges at 64 connections on two cores: 33 instead of 38 microseconds of CPU a request, of that 8 instead of 11 in the
kernel.

A client over gRPC works on an answer for as long as a member does. If all waited for the last answer of a turn, members
and clients would take turns. So these answers leave in groups: the first clients go on while the others' answers are
made. Measured with Go's client on two cores: 25,000 instead of 20,000 puts a second at 1,000 clients, 23,500 instead of
19,700 ranges at 100. Groups of 8 and 32 are no better.

One task sends what is left. Where a socket does not take everything, because its client does not read, another task
waits with the rest. A send that fails is not reported here: the next read from that connection finds it broken.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Final, Protocol

import trio

_GROUP: Final = 16


class Gathered(Protocol):
    """A stream that has something to be sent."""

    def flush(self) -> bool:
        """Send what is gathered; False when the socket did not take all."""
        ...

    def finish_sending(self) -> Awaitable[None]:
        """Send the rest, waiting while the socket is full."""
        ...


class Outbox:
    """The streams that have something to be sent; they are flushed by `run`."""

    def __init__(self) -> None:
        self.streams: Final[list[Gathered]] = []
        """While it is not empty a flush is on its way, and to append to it is as good as `add`."""
        self.group: list[Gathered] = []
        self._sender: trio.lowlevel.Task | None = None  # while it waits
        self.is_held = False
        """While true, what is added wakes no task. Whoever sets it clears it and calls `flush`, in the same turn."""

    def flush(self) -> None:
        """Flush all streams now; those that do not take everything are left to `run`."""
        self.streams.extend([stream for stream in self._take() if not stream.flush()])
        if self.streams:
            self._wake()

    def add(self, stream: Gathered) -> None:
        """Flush this stream in the next turn."""
        self.streams.append(stream)
        if not self.is_held:
            self._wake()

    def add_to_group(self, stream: Gathered) -> None:
        """Flush this stream once a group is whole, in the next turn at the latest."""
        group = self.group
        if len(group) == _GROUP:  # the newest may get more before there is another one
            self.streams.extend([one for one in group if not one.flush()])
            group.clear()
        group.append(stream)
        if not self.is_held:
            self._wake()

    def _take(self) -> list[Gathered]:
        streams, self.group = self.streams + self.group, []
        self.streams.clear()
        return streams

    def _wake(self) -> None:
        if self._sender is not None:
            trio.lowlevel.reschedule(self._sender)
            self._sender = None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Send until cancelled."""
        async with trio.open_nursery() as nursery:
            task_status.started()
            while True:
                await self._wait()
                for stream in self._take():
                    if not stream.flush():
                        nursery.start_soon(stream.finish_sending)

    async def _wait(self) -> None:
        if self.streams or self.group:
            await trio.lowlevel.checkpoint()
            return
        self._sender = trio.lowlevel.current_task()

        def abort(_: object) -> trio.lowlevel.Abort:
            self._sender = None
            return trio.lowlevel.Abort.SUCCEEDED

        await trio.lowlevel.wait_task_rescheduled(abort)
