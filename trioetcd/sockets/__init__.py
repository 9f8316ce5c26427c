"""Connected sockets, served many at a time; no protocol is known here.

    accept, BurstListener   take connections
    LeanSocketStream        one connection: a Trio stream that costs less than Trio's
    EpollReader             waits for all of them at once, and serves each in the turn in which its bytes came
    pace                    spreads the ends of thousands over many turns

A connection's protocol (HTTP/1.1, HTTP/2, TLS below either) is served by one task, which mostly sleeps:

    async def run(self) -> None:
        while not self.is_over:
            await self._stream.receive_inline(self)   # returns when this task is needed
            ...                                       # what has to wait for something: large bodies, streams

    def data_received(self, data: bytes) -> bool:     # an `InlineReceiver`; synchronous, called by the reader
        ...                                           # parse, start calls, answer with `self._stream.send_whole(...)`
        return False                                  # True: wake the task

`InlineStream` lists what such a connection may ask of its stream. What encrypts implements it too, on top of another
one: its `data_received` decrypts, and passes on.
"""

from __future__ import annotations

from trioetcd.sockets.accepting import BurstListener, accept
from trioetcd.sockets.busy_poll import BusyPoll
from trioetcd.sockets.epoll_reader import EpollReader
from trioetcd.sockets.inline import InlineCalls, InlineReceiver, InlineStream
from trioetcd.sockets.pacing import pace, wait_paced
from trioetcd.sockets.stream import LeanSocketStream, take_socket

__all__ = [
    "BurstListener",
    "BusyPoll",
    "EpollReader",
    "InlineCalls",
    "InlineReceiver",
    "InlineStream",
    "LeanSocketStream",
    "accept",
    "pace",
    "take_socket",
    "wait_paced",
]
