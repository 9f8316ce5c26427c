"""The gRPC server of a listener: one object for all of its connections."""

from __future__ import annotations

from typing import Final

import trio

from trioetcd.frontend.grpc.keepalive import Keepalive
from trioetcd.frontend.grpc.metadata import TIMEOUT
from trioetcd.frontend.grpc.methods import Methods
from trioetcd.frontend.grpc.session import GrpcSession, MakeSession, Sessions
from trioetcd.http2 import HeadCache
from trioetcd.http2.frames import STREAM_MAX
from trioetcd.node.calls import CallContext

_TICK_SECONDS: Final = 0.25
_TICKS_A_TURN: Final = 100
"""Connections checked in one turn: 0.1 ms, so that thousands of them do not hold up a request."""
ALL_UNREAD_BYTES_MAX: Final = 1 << 30
"""Limit for what all clients together have not read. It is checked with the deadlines: answers until then come on
top."""


class GrpcServer:
    """Makes the sessions of connections, and checks their deadlines in one task for all."""

    def __init__(self, *, methods: Methods, keepalive: Keepalive | None = None, streams_max: int | None = None) -> None:
        """`streams_max` is for each connection; None is any number."""
        self._methods = methods
        self._keepalive = keepalive or Keepalive()
        self._streams_max = STREAM_MAX if streams_max is None else min(streams_max, STREAM_MAX)
        self._heads = HeadCache(varying=TIMEOUT)
        self._sessions = Sessions()

    def make_session(self, stream: trio.abc.Stream, caller: CallContext, make_http1: MakeSession) -> GrpcSession:
        """The session of a new connection, of which `caller` says what is known before any call.

        `make_http1` makes a session for a stream that carries one request other than gRPC's.
        """
        return GrpcSession(
            stream=stream,
            caller=caller,
            find_route=self._methods.find,
            heads=self._heads,
            keepalive=self._keepalive,
            streams_max=self._streams_max,
            sessions=self._sessions,
            make_http1=make_http1,
        )

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Check the deadlines of all connections until cancelled."""
        task_status.started()
        sessions = self._sessions
        while True:
            await trio.sleep(_TICK_SECONDS)
            sessions.is_memory_short = sum(one.unread_bytes for one in sessions.busy) > ALL_UNREAD_BYTES_MAX
            for number, session in enumerate(sessions.due(trio.current_time()), start=1):
                if session in sessions:  # else it has ended meanwhile
                    session.tick(trio.current_time())
                if not number % _TICKS_A_TURN:
                    await trio.lowlevel.checkpoint()
