"""Requests are served as usual after a long wait for their turn, and still one turn at a time."""

from __future__ import annotations

import json
from unittest.mock import patch

import trio
from trio_websocket import wrap_client_stream

from tests.fairness.limited import CREATE
from tests.fairness.test_deferred_requests import member_and_server
from trioetcd.api import json_codec
from trioetcd.fairness import flows
from trioetcd.frontend.routes import Routes


async def wait_without_turns(clock, seconds):
    """The clock does not jump by itself while a step is deferred, because `Turns.run` never blocks."""
    with patch.object(flows, "BUDGET", 0):
        for _ in range(int(seconds * 10)):
            for _ in range(20):
                await trio.lowlevel.checkpoint()
            clock.jump(0.1)


async def test_a_websocket_whose_handshake_waited_stays_open(autojump_clock, monkeypatch):
    def find(routes, request, find=Routes.find):
        server.nursery.start_soon(wait_without_turns, autojump_clock, 1)
        flows.current_flow.get().charge(16 * flows.BUDGET)  # the request has been read, but its handler must wait
        return find(routes, request)

    monkeypatch.setattr(Routes, "find", find)
    async with (
        member_and_server(autojump_clock, tcp=True) as (_, server),  # only a real socket refuses a second reader
        await server.dial() as stream,
    ):
        websocket = await wrap_client_stream(server.nursery, stream, "localhost", "/v3/watch")
        await websocket.send_message(json_codec.encode(CREATE))
        assert json.loads(await websocket.get_message())["result"]["created"]
