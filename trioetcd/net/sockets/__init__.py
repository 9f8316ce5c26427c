"""Protocol-independent I/O for many sockets.

    accept, BurstListener   accept connections
    connect, step_timeout   open connections, even if DNS is slow
    LeanSocketStream        a stream with less overhead than `trio.SocketStream`, which rarely yields when sending
    EpollReader             waits on all sockets and dispatches data as soon as it arrives
    pace                    spreads mass disconnects over several event loop iterations

Each connection has one task, which is usually asleep. The reader serves most requests *inline*, by a callback:

    async def run(self) -> None:
        while not self.is_over:
            await self._stream.receive_inline(self)   # returns when this task is needed
            ...                                       # work that may block: large bodies, streams

    def data_received(self, data: bytes) -> bool:     # synchronous; called by the reader
        ...                                           # parse, then respond with `self._stream.send_or_buffer(...)`
        return False                                  # True wakes the task

`InlineStream` defines the stream interface. The TLS layer also implements it, by wrapping another `InlineStream`.

Read `inline.py` first, and then `epoll_reader.py`.
"""

from trioetcd.net.sockets.accepting import BurstListener, accept
from trioetcd.net.sockets.busy_poll import BusyPoll
from trioetcd.net.sockets.dialing import connect
from trioetcd.net.sockets.epoll_reader import EpollReader
from trioetcd.net.sockets.inline import InlineCalls, InlineReceiver, InlineStream
from trioetcd.net.sockets.pacing import pace, wait_paced
from trioetcd.net.sockets.steps import begin_step, step_timeout
from trioetcd.net.sockets.stream import LeanSocketStream, has_hung_up, take_socket

__all__ = [
    "BurstListener",
    "BusyPoll",
    "EpollReader",
    "InlineCalls",
    "InlineReceiver",
    "InlineStream",
    "LeanSocketStream",
    "accept",
    "begin_step",
    "connect",
    "has_hung_up",
    "pace",
    "step_timeout",
    "take_socket",
    "wait_paced",
]
