"""The interfaces between a connection that is served inline and its stream."""

from __future__ import annotations

from abc import abstractmethod
from typing import Protocol

import trio

from trioetcd.sockets.outbox import Gathered


class InlineReceiver(Protocol):
    """A connection that takes its bytes in the turn in which they came, from whichever task read them."""

    def data_received(self, data: bytes) -> bool:
        """Take what came; empty at the end of what the other side sends. True wakes the connection's own task.

        An exception is raised in that task.
        """
        ...


class InlineCalls:
    """The number of calls that are under way while the tasks of their connections sleep; one for all of a reader."""

    __slots__ = ("count",)

    def __init__(self) -> None:
        self.count = 0


class InlineStream(trio.abc.HalfCloseableStream):
    """A stream whose connection may be read, and answered, without waking its task.

    Where `is_shared` is false there is nobody else to read it, and only `send_nowait` and `send_soon` of what this
    class adds may be used.
    """

    unsent: bytes | memoryview
    """Bytes that were handed over and have not left yet."""
    calls: InlineCalls
    """A connection counts its inline calls here."""

    @property
    @abstractmethod
    def is_shared(self) -> bool:
        """True if an `EpollReader` reads for this connection."""

    @abstractmethod
    async def receive_inline(self, receiver: InlineReceiver) -> None:
        """Give what comes to `receiver`, until it returns True or `stop_receiving` is called."""

    @abstractmethod
    def stop_receiving(self) -> None:
        """Let `receive_inline` return."""

    @abstractmethod
    def send_nowait(self, data: bytes | memoryview) -> int:
        """Hand over as many bytes as fit, and return their number."""

    @abstractmethod
    def send_soon(self, data: bytes) -> int:
        """As `send_nowait`; while many connections are served, their answers leave together, in the next turn."""

    @abstractmethod
    def send_whole(self, data: bytes) -> None:
        """As `send_soon`; the reader sends later what does not fit now. Start no call while there is `unsent`."""

    @abstractmethod
    def flush_soon(self, sender: Gathered) -> None:
        """Flush `sender`, which has a buffer of its own for this stream, now or in the next turn."""

    @abstractmethod
    def gather(self, sender: Gathered) -> None:
        """Flush `sender` in the next turn: more is coming in this one."""

    @abstractmethod
    async def finish_sending(self) -> None:
        """Wait until everything handed over has left."""
