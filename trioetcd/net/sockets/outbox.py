"""Batches the sends of one event loop iteration.

Each send can wake a local client, which then preempts us to handle a single response. To reduce context switches,
responses are collected and sent back to back, at the end of a batch of socket reads, applied entries or confirmed
reads, or otherwise in the next iteration.

A gRPC client spends about as much CPU time on a response as the member does. If all responses waited for the end of the
iteration, the two would alternate instead of running in parallel, so gRPC output is flushed in smaller groups.

When a socket's buffer is full, a separate task sends the remainder. Send errors are not reported here, because the next
read on the connection detects them.
"""

from collections.abc import Awaitable
from typing import Final, Protocol

import trio

from trioetcd.scheduling.waiters import Signal

_GROUP: Final = 16


class BufferedOutput(Protocol):
    """A connection's buffered output: `InlineOutput` for gRPC, and otherwise the `LeanSocketStream` itself."""

    def flush(self) -> bool:
        """Send buffered data without blocking. Return False if some remains."""
        ...

    def finish_sending(self) -> Awaitable[None]:
        """Send the remaining data, waiting while the socket's buffer is full."""
        ...


class Outbox:
    """A queue of streams with buffered output, flushed by `run`."""

    def __init__(self) -> None:
        self.streams: Final[list[BufferedOutput]] = []
        """If this list is not empty, a flush is already scheduled and appending is equivalent to `add`."""
        self.group: list[BufferedOutput] = []
        self._due = Signal()
        self._is_held = False

    def __enter__(self) -> None:
        """Collect the output of a synchronous block and flush it at the end, which saves waking `run`."""
        self._is_held = True

    def __exit__(self, *_: object) -> None:
        self._is_held = False
        if self.streams or self.group:
            self.flush()

    def flush(self) -> None:
        """Flush all streams now, leaving any remainder to `run`."""
        self.streams.extend([stream for stream in self._take() if not stream.flush()])
        if self.streams:
            self._due.set()

    def add(self, stream: BufferedOutput) -> None:
        """Flush the stream in the next event loop iteration."""
        self.streams.append(stream)
        if not self._is_held:
            self._due.set()

    def add_to_group(self, stream: BufferedOutput) -> None:
        """Flush the stream when its group is full, or in the next event loop iteration at the latest."""
        group = self.group
        if len(group) == _GROUP:  # flush first, because the new stream may still get more output
            self.streams.extend([one for one in group if not one.flush()])
            group.clear()
        group.append(stream)
        if not self._is_held:
            self._due.set()

    def _take(self) -> list[BufferedOutput]:
        streams, self.group = self.streams + self.group, []
        self.streams.clear()
        return streams

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Flush queued streams until canceled."""
        async with trio.open_nursery() as nursery:
            task_status.started()
            while True:
                await self._due.wait()
                for stream in self._take():
                    if not stream.flush():
                        nursery.start_soon(stream.finish_sending)
                    del stream  # or the last connection stays in memory while this task waits
